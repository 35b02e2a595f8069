package controlsocket

import (
	"context"
	"net/http"
	"time"
)

// servePause holds the kubelets as long as the request lasts, so that a client which dies cannot leave them held.
func (b Backend) servePause(w http.ResponseWriter, r *http.Request) {
	// an error means that the client has gone
	b.PausePodSync(r.Context(), func() { _ = http.NewResponseController(w).Flush() })
}

// PausePodSync makes the kubelets leave their pods alone, until release is called or ctx ends. It fails if they have
// not confirmed that within patience.
func (c *Client) PausePodSync(ctx context.Context, timeout time.Duration) (release func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer time.AfterFunc(timeout, cancel).Stop()
	res, err := c.do(ctx, http.MethodPost, "/hold", nil, nil)
	if err != nil {
		cancel()
		return nil, err
	}
	return func() { cancel(); res.Body.Close() }, nil
}
