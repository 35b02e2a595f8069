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

// FetchResult is the response to a request that the proxy makes for itself.
type FetchResult struct {
	Status int
	Header message.Header
	Body   []byte // nil if it is too long, or has broken off
}

const (
	maxFetchHeaderSize = 64 << 10
	// maxDrainSize is how much of an unwanted body is read, so that its connection can be kept.
	maxDrainSize = 32 << 10
)

// Fetch sends a request to one of the backends, and keeps a body of at most limit bytes. It may be called on nil.
func (p *Pool) Fetch(ctx context.Context, req *message.Request, limit int) (FetchResult, error) {
	if p == nil {
		return FetchResult{}, ErrNoBackend
	}

	call := Call{RetryPolicy: RetryPolicy{Deadline: time.Now().Add(p.dialer.IOTimeout)}} // the body may have no end
	defer call.End()

	var res message.Response
	if err := call.RoundTrip(ctx, p, req, &res); err != nil {
		return FetchResult{}, cmp.Or(ctx.Err(), err)
	}
	defer res.Body.Close()

	if res.Header.Size() > maxFetchHeaderSize {
		return FetchResult{}, fmt.Errorf("the head of the response has more than %d bytes", maxFetchHeaderSize)
	}

	a := FetchResult{Status: res.Status, Header: res.Header.Clone()}
	body := cmp.Or[io.Reader](res.Body.Stream, bytes.NewReader(res.Body.Bytes))
	if limit == 0 {
		_, _ = io.CopyN(io.Discard, body, maxDrainSize) // after an error, the connection is just not kept
	} else if all, err := io.ReadAll(io.LimitReader(body, int64(limit)+1)); err == nil && len(all) <= limit {
		a.Body = all
	}
	return a, nil
}

// Post sends content to a URL that a tenant has chosen, and returns a body of at most limit bytes. Any status but 200
// is an error, so no redirect is followed. The server's certificate is not verified: the body must be signed.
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
	switch a, err := pool.Fetch(ctx, &req, limit); {
	case err != nil:
		return nil, err
	case a.Status != http.StatusOK:
		return nil, StatusError(a.Status)
	case a.Body == nil:
		return nil, fmt.Errorf("the response has broken off, or has more than %d bytes", limit)
	default:
		return a.Body, nil
	}
}
