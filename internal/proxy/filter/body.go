package filter

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// maxSmallBodySize is the largest request body that is always read into memory before a backend is contacted, like
// nginx's client_body_buffer_size. Such a body is sent together with the headers, and can be replayed on a retry.
const maxSmallBodySize = 16 << 10

// smallBodyPool holds buffers for small bodies. The extra byte leaves room for the final read, which returns io.EOF.
var smallBodyPool = sync.Pool{New: func() any { return new([maxSmallBodySize + 1]byte) }}

var errBodyTooLarge = errors.New("the body is larger than its rule allows")

// checkBodySize rejects a request whose declared length exceeds the rule's limit. A body of unknown length is checked
// while it is read; see upload.
func checkBodySize(x *exchange) bool {
	length := max(x.in.Body.Length, x.out.Body.Length) // a listener's ExternalAuth filter may have read the body
	if x.policy.MaxBody > 0 && length > x.policy.MaxBody {
		return x.rejectBody(errBodyTooLarge)
	}
	return false
}

// prepareBody sets the body of the backend request. A small body is read into memory. A larger one is buffered if the
// rule asks for that, and streamed otherwise. It returns true if reading failed and the request was rejected.
func prepareBody(x *exchange) bool {
	body := x.in.Body
	if body.Stream == nil || x.out.Body.Bytes != nil { // readBodyForAuth may already have read the body
		return false
	}

	// A route that allows a slow backend also allows a slow client.
	readTimeout := max(x.chain.BodyReadTimeout, x.pool.Upstream.ReadTimeout)
	if x.proxyConfig != nil && x.proxyConfig.ClientTimeouts.Body > 0 {
		readTimeout = x.proxyConfig.ClientTimeouts.Body
	}

	if body.Length != message.UnknownLength && body.Length <= maxSmallBodySize {
		return x.readSmallBody(readTimeout)
	}
	if x.shouldBufferBody() {
		return x.bufferBody(readTimeout)
	}
	x.streamBody(body.Stream, readTimeout)
	return false
}

// readSmallBody reads the request body into a pooled buffer. It rejects the request if that fails.
func (x *exchange) readSmallBody(readTimeout time.Duration) (answered bool) {
	body := x.in.Body
	x.smallBody = smallBodyPool.Get().(*[maxSmallBodySize + 1]byte)

	// Read until io.EOF, so that the HTTP server knows that the request is complete.
	var err error
	for err == nil {
		if !body.Stream.Ready() {
			_ = x.responder.SetReadDeadline(time.Now().Add(readTimeout)) // Read reports any error
		}

		var n int
		n, err = body.Stream.Read(x.smallBody[x.bytesReceived:])
		x.bytesReceived += int64(n)
		if x.bytesReceived > body.Length {
			err = message.ErrAmbiguousFraming
		}
	}
	if err != io.EOF {
		return x.rejectBody(err)
	}

	x.out.Body = message.BytesBody(x.smallBody[:x.bytesReceived])
	_ = x.responder.SetReadDeadline(time.Time{}) // fails only if the client is gone
	return false
}

// streamBody arranges for the request body to be forwarded to the backend as it arrives.
func (x *exchange) streamBody(stream message.Stream, readTimeout time.Duration) {
	x.upload = x.newUpload(stream, readTimeout, x.policy.MaxBody)
	x.out.Body = message.Body{Length: x.in.Body.Length, Stream: x.upload}
}

// rejectBody responds to an error in the request body with 413, 408 or 400, or drops the connection if the client is
// gone.
func (x *exchange) rejectBody(err error) bool {
	if errors.Is(err, errBodyTooLarge) {
		return x.reject(model.CauseTooLarge, http.StatusRequestEntityTooLarge, "The request is larger than its rule allows.")
	}
	if wire.IsTimeout(err) {
		return x.reject(model.CauseBadRequest, http.StatusRequestTimeout, "The request did not come to its end.")
	}

	clientGone := errors.Is(err, io.ErrUnexpectedEOF) || x.ctx.Err() != nil
	if clientGone && !errors.Is(err, message.ErrAmbiguousFraming) {
		return x.dropConnection(model.CauseClientGone, 0)
	}
	return x.reject(model.CauseBadRequest, http.StatusBadRequest, "The body of the request is malformed.")
}

// releaseBody waits until the request body is no longer being read, and frees its buffers. It returns the number of
// bytes that were read.
func (x *exchange) releaseBody() int64 {
	if x.upload != nil {
		uploaded := x.upload.closeAndWait()
		x.bytesReceived = max(x.bytesReceived, uploaded)
	}

	x.spooledBody.Close()
	if x.smallBody != nil {
		smallBodyPool.Put(x.smallBody)
	}
	return x.bytesReceived
}
