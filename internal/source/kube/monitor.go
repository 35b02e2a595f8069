package kube

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"k8s.io/klog/v2"
)

const (
	slowResponseDelay = 2 * time.Second // how long a request may wait for a response before that is logged
	logRepeatInterval = time.Minute     // how often a persistent problem is logged again
)

// loggingTransport is an http.RoundTripper that logs why requests to the API fail. It is needed because client-go
// silently retries refused connections, and waits forever for a response.
type loggingTransport struct {
	next       http.RoundTripper
	log        *slog.Logger
	serverAddr func() string // returns the dialed address, which may differ from the host in the URL

	mu              sync.Mutex
	loggedAt        map[string]time.Time // when each message was last logged; reset on recovery
	recoveryLimiter *rate.Limiter        // limits "answers again" messages from a flapping API
}

func newLoggingTransport(next http.RoundTripper, log *slog.Logger, address func() string) *loggingTransport {
	return &loggingTransport{
		next:            next,
		log:             log,
		serverAddr:      address,
		loggedAt:        map[string]time.Time{},
		recoveryLimiter: rate.NewLimiter(rate.Every(logRepeatInterval), 3),
	}
}

func (t *loggingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	// If the response is slow, log that while the request is still waiting.
	answered := make(chan struct{})
	slowTimer := time.AfterFunc(slowResponseDelay, func() { t.logUntilAnswered(answered) })
	resp, err := t.next.RoundTrip(req)
	slowTimer.Stop()
	close(answered)

	switch {
	case errors.Is(req.Context().Err(), context.Canceled):
		// The caller gave up, which says nothing about the API.
	case err != nil:
		t.logProblem("cannot reach the API", err)
	case resp.StatusCode == http.StatusUnauthorized:
		t.logProblem("the API rejects the credentials", errors.New(resp.Status))
	case resp.StatusCode == http.StatusForbidden && req.Method == http.MethodGet && !isOptionalRequest(req.Context()):
		t.logProblem(forbiddenMessage, fmt.Errorf("GET %s: %s", req.URL.Path, resp.Status))
	case resp.StatusCode >= http.StatusInternalServerError || resp.StatusCode == http.StatusTooManyRequests:
		t.logProblem("the API fails", fmt.Errorf("%s %s: %s", req.Method, req.URL.Path, resp.Status))
	default:
		t.logRecovery()
	}
	return resp, err
}

// logUntilAnswered periodically logs that a request has no response yet, until answered is closed. Otherwise a hanging
// API server could go unnoticed.
func (t *loggingTransport) logUntilAnswered(answered <-chan struct{}) {
	for waited := slowResponseDelay; ; waited += logRepeatInterval {
		t.logProblem("the API does not answer", fmt.Errorf("no response after %s", waited))
		select {
		case <-answered:
			return
		case <-time.After(logRepeatInterval):
		}
	}
}

// WrappedRoundTripper returns the underlying transport, so that client-go can close its idle connections.
func (t *loggingTransport) WrappedRoundTripper() http.RoundTripper { return t.next }

// forbiddenMessage is logged for a forbidden request. Unlike the other problems, it is not resolved when a different
// request succeeds.
const forbiddenMessage = "the API forbids a request"

// logProblem logs a warning, unless the same message was logged within logRepeatInterval.
func (t *loggingTransport) logProblem(message string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if time.Since(t.loggedAt[message]) >= logRepeatInterval {
		t.loggedAt[message] = time.Now()
		t.log.Warn(message, "address", t.serverAddr(), "error", err)
	}
}

// logRecovery logs that the API works again, if a problem was logged before.
func (t *loggingTransport) logRecovery() {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Only problems other than forbiddenMessage count as resolved. A forbidden request stays forbidden when a different
	// request succeeds.
	for message := range t.loggedAt {
		if message != forbiddenMessage && t.recoveryLimiter.Allow() {
			t.loggedAt = map[string]time.Time{forbiddenMessage: t.loggedAt[forbiddenMessage]}
			t.log.Info("the API answers again", "address", t.serverAddr())
			return
		}
	}
}

// SetClientLogger sends the log output of client-go to log. Each message is logged at most once a minute, because every
// watch would repeat the same error on every attempt. It affects the whole process, so call it before creating a
// client.
func SetClientLogger(log *slog.Logger) {
	handler := dedupHandler{Handler: log.Handler(), recent: new(recentMessages)}
	klog.SetSlogLogger(slog.New(handler))
}

// dedupHandler is a slog.Handler that drops a record if it has recently handled the same message.
type dedupHandler struct {
	slog.Handler
	recent *recentMessages
}

func (h dedupHandler) Handle(ctx context.Context, r slog.Record) error {
	if !h.recent.addIfNew(r.Message) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h dedupHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return dedupHandler{Handler: h.Handler.WithAttrs(attrs), recent: h.recent}
}

func (h dedupHandler) WithGroup(name string) slog.Handler {
	return dedupHandler{Handler: h.Handler.WithGroup(name), recent: h.recent}
}

// recentMessages is a set of log messages that is cleared every logRepeatInterval.
type recentMessages struct {
	mu        sync.Mutex
	clearedAt time.Time
	messages  map[string]bool
}

// addIfNew adds message to the set, and reports whether it was new.
func (r *recentMessages) addIfNew(message string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if time.Since(r.clearedAt) >= logRepeatInterval {
		r.clearedAt = time.Now()
		r.messages = map[string]bool{}
	}

	seen := r.messages[message]
	r.messages[message] = true
	return !seen
}
