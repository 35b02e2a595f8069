package filter

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// maxSmallBodySize is the largest body that is read before a backend is asked, as with nginx's client_body_buffer_size. It
// then goes out with the head, and can be sent again.
const maxSmallBodySize = 16 << 10

var smallBodyPool = sync.Pool{New: func() any { return new([maxSmallBodySize + 1]byte) }} // a last read needs room

var errBodyTooLarge = errors.New("the body is larger than its rule allows")

// checkBodySize refuses a body whose length is known, and too large. An upload counts the others.
func checkBodySize(x *exchange) bool {
	return x.policy.MaxBody > 0 && x.in.Body.Length > x.policy.MaxBody && x.rejectBody(errBodyTooLarge)
}

// prepareBody reads a small body, and one that is to be buffered. It prepares any other for streaming.
func prepareBody(x *exchange) bool {
	in := x.in.Body
	if in.Stream == nil || x.out.Body.Bytes != nil { // checkAuthFilter may have read it
		return false
	}

	silence := max(x.chain.BodyReadTimeout, x.pool.Upstream.ReadTimeout) // who may answer late may be asked slowly
	if x.proxyConfig != nil && x.proxyConfig.ClientTimeouts.Body > 0 {
		silence = x.proxyConfig.ClientTimeouts.Body
	}

	if in.Length == message.UnknownLength || in.Length > maxSmallBodySize {
		if x.shouldBufferBody() {
			return x.bufferBody(silence)
		}
		x.streamBody(in.Stream, silence)
		return false
	}

	x.smallBody = smallBodyPool.Get().(*[maxSmallBodySize + 1]byte)
	var err error
	for err == nil { // up to io.EOF, so that the engine knows that the request has ended
		if !in.Stream.Ready() {
			_ = x.responder.SetReadDeadline(time.Now().Add(silence)) // an error shows in Read
		}
		var n int
		n, err = in.Stream.Read(x.smallBody[x.bytesReceived:])
		x.bytesReceived += int64(n)
		if x.bytesReceived > in.Length {
			err = message.ErrAmbiguousFraming
		}
	}

	if err != io.EOF {
		return x.rejectBody(err)
	}

	x.out.Body = message.BytesBody(x.smallBody[:x.bytesReceived])
	_ = x.responder.SetReadDeadline(time.Time{}) // an error says that the client is gone
	return false
}

// streamBody lets the backend get the body while it arrives.
func (x *exchange) streamBody(stream message.Stream, readTimeout time.Duration) {
	x.upload = &upload{Stream: stream, client: x.responder, readTimeout: readTimeout, maxSize: x.policy.MaxBody}
	x.out.Body = message.Body{Length: x.in.Body.Length, Stream: x.upload}
}

// rejectBody answers a request whose body cannot be used.
func (x *exchange) rejectBody(err error) bool {
	switch {
	case errors.Is(err, errBodyTooLarge):
		return x.reject(http.StatusRequestEntityTooLarge, "The request is larger than its rule allows.")
	case wire.IsTimeout(err):
		return x.reject(http.StatusRequestTimeout, "The request did not come to its end.")
	case !errors.Is(err, message.ErrAmbiguousFraming) && (errors.Is(err, io.ErrUnexpectedEOF) || x.ctx.Err() != nil):
		return x.dropConnection(0) // nobody is there to read an answer
	}
	return x.reject(http.StatusBadRequest, "The body of the request is malformed.")
}

// releaseBody returns when nothing reads the body any more, with the number of bytes that were read.
func (x *exchange) releaseBody() (received int64) {
	if x.upload != nil {
		x.bytesReceived = max(x.bytesReceived, x.upload.closeAndWait())
	}
	x.spooledBody.Close()
	if x.smallBody != nil {
		smallBodyPool.Put(x.smallBody)
	}
	return x.bytesReceived
}
