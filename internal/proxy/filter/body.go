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

// smallBody is the largest body that is read before a backend is asked, as with nginx's client_body_buffer_size. It
// then goes out with the head, and can be sent again.
const smallBody = 16 << 10

var contents = sync.Pool{New: func() any { return new([smallBody + 1]byte) }} // a last read needs room

var errTooLarge = errors.New("the body is larger than its rule allows")

// limitBody refuses a body whose length is known, and too large. An upload counts the others.
func limitBody(x *exchange) bool {
	return x.policy.MaxBody > 0 && x.in.Body.Length > x.policy.MaxBody && x.failBody(errTooLarge)
}

// takeBody reads a small body, and one that is to be buffered. It prepares any other for streaming.
func takeBody(x *exchange) bool {
	in := x.in.Body
	if in.Stream == nil || x.out.Body.Bytes != nil { // checkAuthFilter may have read it
		return false
	}

	silence := max(x.chain.BodyReadTimeout, x.pool.Upstream.ReadTimeout) // who may answer late may be asked slowly
	if x.settings != nil && x.settings.ClientTimeouts.Body > 0 {
		silence = x.settings.ClientTimeouts.Body
	}

	if in.Length == message.UnknownLength || in.Length > smallBody {
		if x.buffers() {
			return x.bufferBody(silence)
		}
		x.streamBody(in.Stream, silence)
		return false
	}

	x.content = contents.Get().(*[smallBody + 1]byte)
	var err error
	for err == nil { // up to io.EOF, so that the engine knows that the request has ended
		if !in.Stream.Ready() {
			_ = x.responder.SetReadDeadline(time.Now().Add(silence)) // an error shows in Read
		}
		var n int
		n, err = in.Stream.Read(x.content[x.received:])
		x.received += int64(n)
		if x.received > in.Length {
			err = message.ErrAmbiguousFraming
		}
	}

	if err != io.EOF {
		return x.failBody(err)
	}

	x.out.Body = message.BytesBody(x.content[:x.received])
	_ = x.responder.SetReadDeadline(time.Time{}) // an error says that the client is gone
	return false
}

// streamBody lets the backend get the body while it arrives.
func (x *exchange) streamBody(from message.Stream, silence time.Duration) {
	x.upload = &upload{Stream: from, client: x.responder, silence: silence, limit: x.policy.MaxBody}
	x.out.Body = message.Body{Length: x.in.Body.Length, Stream: x.upload}
}

// failBody answers a request whose body cannot be used.
func (x *exchange) failBody(err error) bool {
	switch {
	case errors.Is(err, errTooLarge):
		return x.refuse(http.StatusRequestEntityTooLarge, "The request is larger than its rule allows.")
	case wire.IsTimeout(err):
		return x.refuse(http.StatusRequestTimeout, "The request did not come to its end.")
	case !errors.Is(err, message.ErrAmbiguousFraming) && (errors.Is(err, io.ErrUnexpectedEOF) || x.ctx.Err() != nil):
		return x.drop(0) // nobody is there to read an answer
	}
	return x.refuse(http.StatusBadRequest, "The body of the request is malformed.")
}

// endBody returns when nothing reads the body any more, with the number of bytes that were read.
func (x *exchange) endBody() (received int64) {
	if x.upload != nil {
		x.received = max(x.received, x.upload.stop())
	}
	x.spooled.Close()
	if x.content != nil {
		contents.Put(x.content)
	}
	return x.received
}
