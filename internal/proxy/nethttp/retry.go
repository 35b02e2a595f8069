package nethttp

import (
	"context"
	"errors"

	"minato/internal/proxy/message"
)

// Limits on the attempts at one backend. After maxAttemptsOnSharedConns, a request gets a new connection of its own, so
// that the backend's per-connection limits cannot refuse it again.
const (
	maxAttemptsOnSharedConns = 2
	maxAttempts              = 4
)

// sendUntilProcessed sends a request over HTTP/2. If the backend refuses the request without processing it, as with
// GOAWAY, sendUntilProcessed tries again, up to maxAttempts times in all.
func (c *Client) sendUntilProcessed(ctx context.Context, req *message.Request, res *message.Response) error {
	// A streamed body goes through a replay buffer, so that it can be sent again. An earlier attempt at another backend
	// may already have created that buffer.
	replay, _ := req.Body.Stream.(*replayBuffer)
	if replay == nil && !req.Body.IsBuffered() {
		replay = newReplayBuffer(req.Body.Stream)
		req.Body.Stream = replay
	}

	for attempt := range maxAttempts {
		lease := &connLease{pool: c.pool, needsOwnConn: attempt >= maxAttemptsOnSharedConns}
		err := c.sendWithReplay(ctx, lease, req, replay, res)
		if !errors.Is(err, message.ErrUnprocessed) || (replay != nil && !replay.canReplay()) {
			return err
		}
	}
	// Nothing was processed, so report a DialError, which allows a retry at another backend.
	return message.DialError{Err: message.ErrUnprocessed}
}

// sendWithReplay makes one attempt, reading the body through replay. replay is nil if the body is fully buffered.
func (c *Client) sendWithReplay(ctx context.Context, lease *connLease, req *message.Request, replay *replayBuffer,
	res *message.Response) error {
	if replay == nil {
		return c.sendOnce(ctx, lease, req, nil, res)
	}

	body := replay.newReader()
	err := c.sendOnce(ctx, lease, req, body, res)
	if err == nil {
		body.markLastAttempt()
	}
	return err
}
