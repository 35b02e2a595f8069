package filter

import (
	"context"

	"golang.org/x/time/rate"

	"minato/internal/proxy/message"
)

// limitResponseRate throttles a streamed response body to the rule's rate in bytes per second.
func limitResponseRate(x *exchange) {
	bytesPerSecond := x.policy.ResponseRate
	body := &x.response.Body
	if bytesPerSecond <= 0 || body.Stream == nil {
		return
	}

	body.Stream = &rateLimitedStream{
		Stream:               body.Stream,
		ctx:                  x.ctx,
		limiter:              rate.NewLimiter(rate.Limit(bytesPerSecond), bytesPerSecond),
		unthrottledBytesLeft: x.policy.ResponseRateAfter,
	}
}

type rateLimitedStream struct {
	message.Stream
	ctx                  context.Context
	limiter              *rate.Limiter
	unthrottledBytesLeft int // bytes that may still be read before the limit applies
}

func (s *rateLimitedStream) Ready() bool { return s.unthrottledBytesLeft > 0 && s.Stream.Ready() }

func (s *rateLimitedStream) Read(p []byte) (int, error) {
	if s.unthrottledBytesLeft > 0 {
		n, err := s.Stream.Read(p[:min(len(p), s.unthrottledBytesLeft)])
		s.unthrottledBytesLeft -= n
		return n, err
	}

	n, err := s.Stream.Read(p[:min(len(p), s.limiter.Burst())])
	if waitErr := s.limiter.WaitN(s.ctx, n); waitErr != nil {
		return 0, waitErr
	}
	return n, err
}
