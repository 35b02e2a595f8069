package nethttp

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/sys/wake"
)

// maxResends is for one backend. A new connection takes 100 requests before it knows the backend's limit of streams, so
// a request in a burst can be refused several times. The pauses add up to a second at most.
const maxResends = 10

// reportUnprocessed is the GetBody of a request over HTTP/2. A Transport calls it only if the backend has declared the
// request unprocessed (RFC 9113, section 8.7), or has got nothing of it. With a new body, the Transport would try again
// by itself, but after pauses of up to 32 seconds.
func reportUnprocessed() (io.ReadCloser, error) { return nil, message.ErrUnprocessed }

// sendUntilProcessed is RoundTrip for HTTP/2.
func (c *Client) sendUntilProcessed(ctx context.Context, req *message.Request, res *message.Response) error {
	kept, _ := req.Body.Stream.(*replay) // from the attempts at another backend
	if kept == nil && !req.Body.Whole() {
		kept = newReplay(req.Body.Stream)
		req.Body.Stream = kept
	}
	for resends := 0; ; resends++ {
		switch err := c.sendKept(ctx, req, kept, res); {
		case !errors.Is(err, message.ErrUnprocessed), kept != nil && !kept.intact():
			return err
		case resends == maxResends:
			return message.DialError{Err: err}
		}
		if err := wake.Sleep(ctx, rand.N(time.Millisecond<<resends)); err != nil {
			return err
		}
	}
}

// sendKept makes one attempt. kept is nil if the proxy has the whole body.
func (c *Client) sendKept(ctx context.Context, req *message.Request, kept *replay, res *message.Response) error {
	if kept == nil {
		return c.send(ctx, req, nil, res)
	}
	body := kept.open()
	err := c.send(ctx, req, body, res)
	if err == nil {
		body.commit()
	}
	return err
}
