package kube

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
)

// APIErrors tracks the requests that the API server currently rejects. An error is cleared when the request succeeds
// again. The zero value is ready to use, and is safe for concurrent use.
type APIErrors struct {
	mu                sync.Mutex
	forbiddenRequests map[string]string // maps verb and URL path to a description such as "list services"
	authErr           error             // a certificate or authentication error, which affects all requests
	transportErr      error             // why the latest request got no response
}

// Err describes the requests that the API server rejects. It returns nil if there are none, or if the server has never
// been reached.
func (e *APIErrors) Err() error {
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.authErr != nil {
		return e.authErr
	}
	if len(e.forbiddenRequests) == 0 {
		return nil
	}

	requests := slices.Sorted(maps.Values(e.forbiddenRequests))
	return errors.New("the account may not " + strings.Join(slices.Compact(requests), ", "))
}

// AuthErr returns the error that makes all requests fail, such as an expired token, or nil if there is none.
func (e *APIErrors) AuthErr() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.authErr
}

// IsWatchForbidden reports whether RBAC forbids a watch on which Services or Ingresses depend. The reflector then falls
// back to repeated lists, so snapshots are still complete, but changes arrive late.
func (e *APIErrors) IsWatchForbidden() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, request := range e.forbiddenRequests {
		switch request {
		case "watch services", "watch endpointslices", "watch nodes", "watch ingresses":
			return true
		}
	}
	return false
}

// UnreachableErr returns the reason why the latest request got no response, or nil if it got one.
func (e *APIErrors) UnreachableErr() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.transportErr
}

// recordResponse updates the tracked errors with the outcome of one request.
func (e *APIErrors) recordResponse(request *http.Request, response *http.Response, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()

	// A request that the caller canceled says nothing about the API.
	if !errors.Is(request.Context().Err(), context.Canceled) {
		e.transportErr = err
	}

	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		e.authErr = err
		return
	case err != nil:
		return
	case response.StatusCode == http.StatusUnauthorized:
		e.authErr = errors.New("the API rejects the credentials")
		return
	}

	// The server has accepted the credentials. The rest tracks which lists and watches RBAC forbids.
	e.authErr = nil
	if request.Method != http.MethodGet || isOptionalRequest(request.Context()) {
		return
	}

	verb := "list "
	if request.URL.Query().Has("watch") {
		verb = "watch "
	}

	urlPath := request.URL.Path
	switch {
	case response.StatusCode != http.StatusForbidden:
		delete(e.forbiddenRequests, verb+urlPath)
		// After a successful streamed list, the reflector does not retry the ordinary list, so clear that error too.
		if request.URL.Query().Get("sendInitialEvents") == "true" {
			delete(e.forbiddenRequests, "list "+urlPath)
		}
	case isCollectionPath(urlPath):
		if e.forbiddenRequests == nil {
			e.forbiddenRequests = map[string]string{}
		}
		e.forbiddenRequests[verb+urlPath] = verb + path.Base(urlPath)
	}
}

// isCollectionPath reports whether an API path refers to a list of objects rather than to a single one. It checks
// whether the number of path segments is odd or even: "/NAME" adds one segment, while "/namespaces/NS" adds two.
func isCollectionPath(urlPath string) bool {
	if _, suffix, ok := strings.Cut(urlPath, "/apis/"); ok {
		return strings.Count(suffix, "/")%2 == 0 // such as GROUP/v1/ingresses
	}
	_, suffix, _ := strings.Cut(urlPath, "/api/")
	return strings.Count(suffix, "/")%2 == 1 // such as v1/services
}

// recordingTransport is an http.RoundTripper that records the outcome of every request in an APIErrors.
type recordingTransport struct {
	next      http.RoundTripper
	apiErrors *APIErrors
}

func (t recordingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	t.apiErrors.recordResponse(r, response, err)
	return response, err
}

// WrappedRoundTripper returns the underlying transport, so that client-go can close its idle connections.
func (t recordingTransport) WrappedRoundTripper() http.RoundTripper { return t.next }

// optionalRequestKey is the context key that MarkRequestsOptional sets.
type optionalRequestKey struct{}

// MarkRequestsOptional returns a context for requests that an agent can do without. If RBAC forbids such a request, the
// client neither logs the error nor adds it to APIErrors. The caller should report it once itself.
func MarkRequestsOptional(ctx context.Context) context.Context {
	return context.WithValue(ctx, optionalRequestKey{}, true)
}

// isOptionalRequest reports whether ctx comes from MarkRequestsOptional.
func isOptionalRequest(ctx context.Context) bool { return ctx.Value(optionalRequestKey{}) != nil }
