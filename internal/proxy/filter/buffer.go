package filter

import (
	"errors"
	"io"
	"strings"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/spool"
)

// shouldBufferBody reports whether the backend is asked only when the whole body has arrived. With gRPC and after an upgrade,
// the client may wait for an answer before it sends more.
func (x *exchange) shouldBufferBody() bool {
	return x.policy.ProxyOptions.BufferRequest && !x.pool.Upstream.Protocol.UsesHTTP2() && !isGRPC(x.in.Header) &&
		(x.requestedUpgrade() == "" || isHTTPTunnel(x.in.Upgrade)) && x.chain.Spool.Fits(x.in.Body.Length)
}

func isGRPC(h message.Header) bool {
	rest, is := strings.CutPrefix(h.Get("Content-Type"), "application/grpc")
	return is && !strings.HasPrefix(rest, "-web")
}

// bufferBody reads the whole body. If there is no room for it, the backend gets what has arrived, and then the rest as
// a stream.
func (x *exchange) bufferBody(silence time.Duration) (answered bool) {
	in := x.in.Body
	from := &upload{Stream: in.Stream, client: x.responder, readTimeout: silence, maxSize: x.policy.MaxBody}
	x.spooledBody = x.chain.Spool.NewBody(x.clientAddr, x.policy.ProxyOptions.BufferMemory)
	err := x.spooledBody.Fill(from)
	x.bytesReceived = from.closeAndWait()
	switch {
	case err == nil:
		x.out.Body = x.spooledBody.Content()
	case errors.Is(err, spool.ErrFull):
		x.streamBody(&resumedBody{Stream: in.Stream, prefix: x.spooledBody.Content().Stream, spooled: x.spooledBody}, silence)
	default:
		return x.rejectBody(err)
	}
	return false
}

// resumedBody is a body whose beginning was buffered.
type resumedBody struct {
	message.Stream
	prefix  io.Reader // nil when it has been read
	spooled *spool.Body
}

func (r *resumedBody) Ready() bool { return r.prefix != nil || r.Stream.Ready() }

func (r *resumedBody) Read(p []byte) (int, error) {
	if r.prefix == nil {
		return r.Stream.Read(p)
	}
	n, err := r.prefix.Read(p)
	if err == io.EOF {
		r.spooled.Close() // the rest may take hours
		r.prefix, err = nil, nil
	}
	return n, err
}
