package filter

import (
	"errors"
	"io"
	"strings"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/spool"
)

// shouldBufferBody reports whether to read the whole request body before contacting the backend. gRPC requests and
// upgrades are never buffered, because the client may wait for a response before it sends more.
func (x *exchange) shouldBufferBody() bool {
	if !x.policy.ProxyOptions.BufferRequest {
		return false
	}
	if x.pool.Upstream.Protocol.UsesHTTP2() || isGRPC(x.in.Header) {
		return false
	}
	if x.requestedUpgrade() != "" && !isUpgradeToHTTPOrTLS(x.in.Upgrade) {
		return false
	}
	return x.chain.Spool.FitsDiskLimit(x.in.Body.Length)
}

// isGRPC reports whether the Content-Type is gRPC. gRPC-Web does not count.
func isGRPC(h message.Header) bool {
	suffix, ok := strings.CutPrefix(h.Get("Content-Type"), "application/grpc")
	return ok && !strings.HasPrefix(suffix, "-web")
}

// bufferBody reads the whole request body into the spool. If the spool fills up, the backend gets the buffered part
// first and then the remainder as a stream.
func (x *exchange) bufferBody(readTimeout time.Duration) (answered bool) {
	stream := x.in.Body.Stream
	body := x.newUpload(stream, readTimeout, x.policy.MaxBody)
	x.spooledBody = x.chain.Spool.NewBody(x.clientAddr, x.policy.ProxyOptions.BufferMemory)
	err := x.spooledBody.Fill(body)
	x.bytesReceived = body.closeAndWait()

	switch {
	case err == nil:
		x.out.Body = x.spooledBody.Content()
	case errors.Is(err, spool.ErrFull):
		resumed := &partlyBufferedBody{Stream: stream, prefix: x.spooledBody.Content().Stream, spooled: x.spooledBody}
		x.streamBody(resumed, readTimeout)
	default:
		return x.rejectBody(err)
	}
	return false
}

// partlyBufferedBody reads the buffered start of a request body, and then continues with the client's stream.
type partlyBufferedBody struct {
	message.Stream
	prefix  io.Reader // nil once it has been read completely
	spooled *spool.Body
}

func (r *partlyBufferedBody) Ready() bool { return r.prefix != nil || r.Stream.Ready() }

func (r *partlyBufferedBody) Read(p []byte) (int, error) {
	if r.prefix == nil {
		return r.Stream.Read(p)
	}

	n, err := r.prefix.Read(p)
	if err == io.EOF {
		r.spooled.Close() // free the spool now, because the remainder may take hours
		r.prefix = nil
		return n, nil
	}
	return n, err
}
