package filter

import (
	"errors"
	"io"
	"strings"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/spool"
)

// buffers reports whether the backend is asked only when the whole body has arrived. With gRPC and after an upgrade,
// the client may wait for an answer before it sends more.
func (x *exchange) buffers() bool {
	return x.policy.ProxyOptions.BufferRequest && !x.pool.Upstream.Protocol.UsesHTTP2() && !isGRPC(x.in.Header) &&
		(x.upgrade() == "" || tunnelsHTTP(x.in.Upgrade)) && x.chain.Spool.Fits(x.in.Body.Length)
}

func isGRPC(h message.Header) bool {
	rest, is := strings.CutPrefix(h.Get("Content-Type"), "application/grpc")
	return is && !strings.HasPrefix(rest, "-web")
}

// bufferBody reads the whole body. If there is no room for it, the backend gets what has arrived, and then the rest as
// a stream.
func (x *exchange) bufferBody(silence time.Duration) (answered bool) {
	in := x.in.Body
	from := &upload{Stream: in.Stream, client: x.responder, silence: silence, limit: x.policy.MaxBody}
	x.spooled = x.chain.Spool.NewBody(x.addr, x.policy.ProxyOptions.BufferMemory)
	err := x.spooled.Fill(from)
	x.received = from.stop()
	switch {
	case err == nil:
		x.out.Body = x.spooled.Content()
	case errors.Is(err, spool.ErrFull):
		x.streamBody(&resumed{Stream: in.Stream, begin: x.spooled.Content().Stream, spooled: x.spooled}, silence)
	default:
		return x.failBody(err)
	}
	return false
}

// resumed is a body whose beginning was buffered.
type resumed struct {
	message.Stream
	begin   io.Reader // nil when it has been read
	spooled *spool.Body
}

func (r *resumed) Ready() bool { return r.begin != nil || r.Stream.Ready() }

func (r *resumed) Read(p []byte) (int, error) {
	if r.begin == nil {
		return r.Stream.Read(p)
	}
	n, err := r.begin.Read(p)
	if err == io.EOF {
		r.spooled.Close() // the rest may take hours
		r.begin, err = nil, nil
	}
	return n, err
}
