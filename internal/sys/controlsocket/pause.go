package controlsocket

import (
	"context"
	"net/http"
	"time"
)

// servePause pauses the kubelets for as long as the request lasts, so that a client that dies cannot leave them paused.
func (b Backend) servePause(w http.ResponseWriter, r *http.Request) {
	// Flushing the response header tells the client that the pause has begun. An error means that the client has gone.
	b.PausePodSync(r.Context(), func() { _ = http.NewResponseController(w).Flush() })
}

// PausePodSync stops the kubelets from syncing pods, until release is called or ctx is canceled. It fails if they do
// not confirm the pause within timeout.
func (c *Client) PausePodSync(ctx context.Context, timeout time.Duration) (release func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer time.AfterFunc(timeout, cancel).Stop() // limits only the wait for the confirmation, not the pause
	res, err := c.do(ctx, http.MethodPost, "/hold", nil, nil)
	if err != nil {
		cancel()
		return nil, err
	}

	release = func() {
		cancel()
		res.Body.Close()
	}
	return release, nil
}
