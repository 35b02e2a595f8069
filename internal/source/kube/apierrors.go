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
	mu        sync.Mutex
	forbidden map[string]string // "list services" or "watch services", by the verb and the path
	rejected  error             // why no request gets as far as the check of rights
	failure   error             // why the newest request got no response
}

// Err says what the API refuses. It is nil if the API refuses nothing, or has never been reached.
func (r *APIErrors) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rejected != nil || len(r.forbidden) == 0 {
		return r.rejected
	}
	return errors.New("the account may not " +
		strings.Join(slices.Compact(slices.Sorted(maps.Values(r.forbidden))), ", "))
}

// RejectedErr says why the API grants no request at all, such as a token that it no longer accepts.
func (r *APIErrors) RejectedErr() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rejected
}

// IsWatchForbidden reports whether Services or Ingresses would follow their changes late, because a watch is forbidden.
// A reflector then lists again and again, so its snapshots are complete all the same.
func (r *APIErrors) IsWatchForbidden() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, request := range r.forbidden {
		switch request {
		case "watch services", "watch endpointslices", "watch nodes", "watch ingresses":
			return true
		}
	}
	return false
}

// UnreachableErr says why the newest request got no response. It is nil if it got one.
func (r *APIErrors) UnreachableErr() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failure
}

func (r *APIErrors) record(request *http.Request, response *http.Response, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if !errors.Is(request.Context().Err(), context.Canceled) {
		r.failure = err
	}

	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		r.rejected = err
		return
	case err != nil:
		return
	case response.StatusCode == http.StatusUnauthorized:
		r.rejected = errors.New("the API rejects the credentials")
		return
	}

	r.rejected = nil
	if request.Method != http.MethodGet || isOptional(request.Context()) {
		return
	}

	verb := "list "
	if request.URL.Query().Has("watch") {
		verb = "watch "
	}

	at := request.URL.Path
	switch {
	case response.StatusCode != http.StatusForbidden:
		delete(r.forbidden, verb+at)
		if request.URL.Query().Get("sendInitialEvents") == "true" { // a reflector then never lists again
			delete(r.forbidden, "list "+at)
		}
	case isCollection(at):
		if r.forbidden == nil {
			r.forbidden = map[string]string{}
		}
		r.forbidden[verb+at] = verb + path.Base(at)
	}
}

// isCollection reports whether a path names all objects of a kind, and not a single one.
func isCollection(at string) bool {
	if _, rest, ok := strings.Cut(at, "/apis/"); ok {
		return strings.Count(rest, "/")%2 == 0 // GROUP/v1/ingresses, and two more for a namespace
	}
	_, rest, _ := strings.Cut(at, "/api/")
	return strings.Count(rest, "/")%2 == 1 // v1/services
}

// recording is an http.RoundTripper that fills Refusals.
type recording struct {
	next     http.RoundTripper
	refusals *APIErrors
}

func (t recording) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	t.refusals.record(r, response, err)
	return response, err
}

// WrappedRoundTripper lets client-go reach the transport, to close its idle connections.
func (t recording) WrappedRoundTripper() http.RoundTripper { return t.next }

type optionalKey struct{}

// MarkOptional marks requests that an agent can do without. If they are forbidden, their sender says so, and only once.
func MarkOptional(ctx context.Context) context.Context {
	return context.WithValue(ctx, optionalKey{}, true)
}

func isOptional(ctx context.Context) bool { return ctx.Value(optionalKey{}) != nil }
