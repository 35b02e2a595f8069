package upstream

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"minato/internal/proxy/message"
)

// FetchResult is the response to a request that the proxy itself originates, such as an authentication subrequest.
type FetchResult struct {
	Status int
	Header message.Header
	Body   []byte // nil if the body exceeds the limit or could not be read completely
}

const (
	maxFetchHeaderSize = 64 << 10
	// maxDrainSize is how much of an unwanted body is read and discarded so that the connection can be reused.
	maxDrainSize = 32 << 10
)

// Fetch sends a request to one of the pool's backends, and returns the response with a body of at most limit bytes. A
// nil Pool returns ErrNoBackend.
func (p *Pool) Fetch(ctx context.Context, req *message.Request, limit int) (FetchResult, error) {
	if p == nil {
		return FetchResult{}, ErrNoBackend
	}

	// Set a deadline, because the body might never end.
	deadline := time.Now().Add(p.dialer.IOTimeout)
	call := Call{RetryPolicy: RetryPolicy{Deadline: deadline}}
	defer call.End()

	var res message.Response
	if err := call.RoundTrip(ctx, p, req, &res); err != nil {
		return FetchResult{}, cmp.Or(ctx.Err(), err)
	}
	defer res.Body.Close()

	if res.Header.Size() > maxFetchHeaderSize {
		return FetchResult{}, fmt.Errorf("the head of the response has more than %d bytes", maxFetchHeaderSize)
	}

	result := FetchResult{Status: res.Status, Header: res.Header.Clone()}
	// The body is either a stream or a byte slice. With a limit of 0, the caller does not want it.
	body := cmp.Or[io.Reader](res.Body.Stream, bytes.NewReader(res.Body.Bytes))
	if limit == 0 {
		_, _ = io.CopyN(io.Discard, body, maxDrainSize) // an error only means that the connection is not reused
		return result, nil
	}

	// Read one byte more than the limit, to notice a body that is too long.
	content, err := io.ReadAll(io.LimitReader(body, int64(limit)+1))
	if err == nil && len(content) <= limit {
		result.Body = content
	}
	return result, nil
}

// Post sends content to a URL that a tenant has chosen, and returns a body of at most limit bytes. Any status other
// than 200 is an error, so redirects are not followed. The server's certificate is not verified, so the caller must
// check a signature in the body.
func (r *Resolver) Post(ctx context.Context, rawURL, contentType string, content []byte, limit int) ([]byte, error) {
	u, err := url.Parse(rawURL)
	if err != nil {
		return nil, err
	}

	pool, err := r.ServerPool(Server{URL: u.Scheme + "://" + u.Host})
	if err != nil {
		return nil, err
	}

	req := message.Request{Method: http.MethodPost, Host: u.Host, CloseConn: true, Body: message.BytesBody(content)}
	req.SetTarget(u.RequestURI())
	req.Header.Add("Content-Type", contentType)

	result, err := pool.Fetch(ctx, &req, limit)
	if err != nil {
		return nil, err
	}
	if result.Status != http.StatusOK {
		return nil, StatusError(result.Status)
	}
	if result.Body == nil {
		return nil, fmt.Errorf("the response has broken off, or has more than %d bytes", limit)
	}
	return result.Body, nil
}
