package nethttp

import (
	"context"
	"errors"

	"minato/internal/proxy/message"
)

// The attempts at one backend. After the shared ones, a request is the first of a new connection, where no limit of
// streams or requests can stop it.
const (
	sharedAttempts = 2
	maxAttempts    = 4
)

// sendUntilProcessed is RoundTrip for HTTP/2.
func (c *Client) sendUntilProcessed(ctx context.Context, req *message.Request, res *message.Response) error {
	kept, _ := req.Body.Stream.(*replay) // from the attempts at another backend
	if kept == nil && !req.Body.IsBuffered() {
		kept = newReplay(req.Body.Stream)
		req.Body.Stream = kept
	}
	for attempt := range maxAttempts {
		err := c.sendKept(ctx, &lease{pool: c.pool, private: attempt >= sharedAttempts}, req, kept, res)
		if !errors.Is(err, message.ErrUnprocessed) || (kept != nil && !kept.intact()) {
			return err
		}
	}
	return message.DialError{Err: message.ErrUnprocessed}
}

// sendKept makes one attempt. kept is nil if the proxy has the whole body.
func (c *Client) sendKept(ctx context.Context, by *lease, req *message.Request, kept *replay,
	res *message.Response) error {
	if kept == nil {
		return c.send(ctx, by, req, nil, res)
	}
	body := kept.open()
	err := c.send(ctx, by, req, body, res)
	if err == nil {
		body.commit()
	}
	return err
}
