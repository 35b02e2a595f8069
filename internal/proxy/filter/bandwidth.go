package filter

import (
	"context"

	tokens "golang.org/x/time/rate"

	"minato/internal/proxy/message"
)

// limitSpeed sends the body of a backend's response at a limited rate.
func limitSpeed(x *exchange) {
	p := x.policy
	body := &x.response.Body
	if p.ResponseRate > 0 && body.Stream != nil {
		body.Stream = &slowStream{body.Stream, x.ctx, tokens.NewLimiter(tokens.Limit(p.ResponseRate), p.ResponseRate),
			p.ResponseRateAfter}
	}
}

type slowStream struct {
	message.Stream
	request context.Context
	bytes   *tokens.Limiter
	free    int // bytes that are not limited
}

func (s *slowStream) Ready() bool { return s.free > 0 && s.Stream.Ready() }

func (s *slowStream) Read(p []byte) (int, error) {
	if s.free > 0 {
		n, err := s.Stream.Read(p[:min(len(p), s.free)])
		s.free -= n
		return n, err
	}
	n, err := s.Stream.Read(p[:min(len(p), s.bytes.Burst())])
	if gone := s.bytes.WaitN(s.request, n); gone != nil {
		return 0, gone
	}
	return n, err
}
