package mirror

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"sync"
	"time"
)

// requestTimeout keeps an API that never answers from blocking a reader forever.
const requestTimeout = 30 * time.Second

// responseCache is an http.RoundTripper that caches the responses to GET requests for up to ResponseCacheTTL. It also
// caches "forbidden" and "not found", but no other errors.
type responseCache struct {
	next http.RoundTripper

	mu        sync.Mutex
	resetAt   time.Time
	responses map[string]cachedResponse // by URL
}

type cachedResponse struct {
	head http.Response
	body []byte
}

func (c *responseCache) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodGet || r.URL.Query().Has("watch") {
		return c.next.RoundTrip(r)
	}

	c.mu.Lock()
	// All entries expire together: the whole cache is emptied once it is ResponseCacheTTL old.
	if time.Since(c.resetAt) >= ResponseCacheTTL {
		c.resetAt = time.Now()
		c.responses = map[string]cachedResponse{}
	}
	cached, ok := c.responses[r.URL.String()]
	c.mu.Unlock()

	if !ok {
		var err error
		if cached, err = c.fetch(r); err != nil {
			return nil, err
		}
	}

	// cached is a copy, so each caller gets a response with its own body reader.
	cached.head.Body = io.NopCloser(bytes.NewReader(cached.body))
	cached.head.Request = r
	return &cached.head, nil
}

func (c *responseCache) fetch(r *http.Request) (cachedResponse, error) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()

	head, err := c.next.RoundTrip(r.WithContext(ctx))
	if err != nil {
		return cachedResponse{}, err
	}
	defer head.Body.Close()

	body, err := io.ReadAll(head.Body)
	if err != nil {
		return cachedResponse{}, err
	}

	switch head.StatusCode {
	case http.StatusOK, http.StatusForbidden, http.StatusNotFound:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.responses[r.URL.String()] = cachedResponse{*head, body}
	}
	return cachedResponse{*head, body}, nil
}

// WrappedRoundTripper lets client-go reach the transport, to close its idle connections.
func (c *responseCache) WrappedRoundTripper() http.RoundTripper { return c.next }
