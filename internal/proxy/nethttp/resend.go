package nethttp

import (
	"context"
	"errors"

	"minato/internal/proxy/message"
)

// The attempts at one backend. After the shared ones, a request is the first of a new connection, where no limit of
// streams or requests can stop it.
const (
	maxSharedAttempts = 2
	maxAttempts       = 4
)

// sendUntilProcessed is RoundTrip for HTTP/2.
func (c *Client) sendUntilProcessed(ctx context.Context, req *message.Request, res *message.Response) error {
	replay, _ := req.Body.Stream.(*replayBuffer) // from the attempts at another backend
	if replay == nil && !req.Body.IsBuffered() {
		replay = newReplayBuffer(req.Body.Stream)
		req.Body.Stream = replay
	}
	for attempt := range maxAttempts {
		err := c.sendWithReplay(ctx, &connLease{pool: c.pool, exclusive: attempt >= maxSharedAttempts}, req, replay, res)
		if !errors.Is(err, message.ErrUnprocessed) || (replay != nil && !replay.canReplay()) {
			return err
		}
	}
	return message.DialError{Err: message.ErrUnprocessed}
}

// sendWithReplay makes one attempt. kept is nil if the proxy has the whole body.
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
