package filter

import (
	"context"

	tokens "golang.org/x/time/rate"

	"minato/internal/proxy/message"
)

// limitResponseRate sends the body of a backend's response at a limited rate.
func limitResponseRate(x *exchange) {
	p := x.policy
	body := &x.response.Body
	if p.ResponseRate > 0 && body.Stream != nil {
		body.Stream = &rateLimitedStream{body.Stream, x.ctx, tokens.NewLimiter(tokens.Limit(p.ResponseRate), p.ResponseRate),
			p.ResponseRateAfter}
	}
}

type rateLimitedStream struct {
	message.Stream
	ctx            context.Context
	limiter        *tokens.Limiter
	unlimitedBytes int // bytes that are not limited
}

func (s *rateLimitedStream) Ready() bool { return s.unlimitedBytes > 0 && s.Stream.Ready() }

func (s *rateLimitedStream) Read(p []byte) (int, error) {
	if s.unlimitedBytes > 0 {
		n, err := s.Stream.Read(p[:min(len(p), s.unlimitedBytes)])
		s.unlimitedBytes -= n
		return n, err
	}
	n, err := s.Stream.Read(p[:min(len(p), s.limiter.Burst())])
	if gone := s.limiter.WaitN(s.ctx, n); gone != nil {
		return 0, gone
	}
	return n, err
}
