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

// APIErrors records the requests that the API refuses, until it grants them. The zero value is ready; it is safe for
// concurrent use.
type APIErrors struct {
	mu           sync.Mutex
	forbidden    map[string]string // "list services" or "watch services", by the verb and the path
	authErr      error             // why no request gets as far as the check of rights
	transportErr error             // why the newest request got no response
}

// Err says what the API refuses. It is nil if the API refuses nothing, or has never been reached.
func (e *APIErrors) Err() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.authErr != nil || len(e.forbidden) == 0 {
		return e.authErr
	}
	return errors.New("the account may not " +
		strings.Join(slices.Compact(slices.Sorted(maps.Values(e.forbidden))), ", "))
}

// RejectedErr says why the API grants no request at all, such as a token that it no longer accepts.
func (e *APIErrors) RejectedErr() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.authErr
}

// IsWatchForbidden reports whether Services or Ingresses would follow their changes late, because a watch is forbidden.
// A reflector then lists again and again, so its snapshots are complete all the same.
func (e *APIErrors) IsWatchForbidden() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, request := range e.forbidden {
		switch request {
		case "watch services", "watch endpointslices", "watch nodes", "watch ingresses":
			return true
		}
	}
	return false
}

// UnreachableErr says why the newest request got no response. It is nil if it got one.
func (e *APIErrors) UnreachableErr() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.transportErr
}

func (e *APIErrors) recordResponse(request *http.Request, response *http.Response, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()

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

	e.authErr = nil
	if request.Method != http.MethodGet || isOptional(request.Context()) {
		return
	}

	verb := "list "
	if request.URL.Query().Has("watch") {
		verb = "watch "
	}

	urlPath := request.URL.Path
	switch {
	case response.StatusCode != http.StatusForbidden:
		delete(e.forbidden, verb+urlPath)
		if request.URL.Query().Get("sendInitialEvents") == "true" { // a reflector then never lists again
			delete(e.forbidden, "list "+urlPath)
		}
	case isCollectionPath(urlPath):
		if e.forbidden == nil {
			e.forbidden = map[string]string{}
		}
		e.forbidden[verb+urlPath] = verb + path.Base(urlPath)
	}
}

// isCollectionPath reports whether a path names all objects of a kind, and not a single one.
func isCollectionPath(urlPath string) bool {
	if _, rest, ok := strings.Cut(urlPath, "/apis/"); ok {
		return strings.Count(rest, "/")%2 == 0 // GROUP/v1/ingresses, and two more for a namespace
	}
	_, rest, _ := strings.Cut(urlPath, "/api/")
	return strings.Count(rest, "/")%2 == 1 // v1/services
}

// recordingTransport is an http.RoundTripper that fills Refusals.
type recordingTransport struct {
	next      http.RoundTripper
	apiErrors *APIErrors
}

func (t recordingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	t.apiErrors.recordResponse(r, response, err)
	return response, err
}

// WrappedRoundTripper lets client-go reach the transport, to close its idle connections.
func (t recordingTransport) WrappedRoundTripper() http.RoundTripper { return t.next }

type optionalKey struct{}

// MarkOptional marks requests that an agent can do without. If they are forbidden, their sender says so, and only once.
func MarkOptional(ctx context.Context) context.Context {
	return context.WithValue(ctx, optionalKey{}, true)
}

func isOptional(ctx context.Context) bool { return ctx.Value(optionalKey{}) != nil }
