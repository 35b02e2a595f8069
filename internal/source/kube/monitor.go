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
	slowResponseDelay = 2 * time.Second // how long the API may take to begin a response before the log says so
	logRepeatInterval = time.Minute     // how often a lasting problem is logged
)

// loggingTransport is an http.RoundTripper that logs why requests to the API fail. client-go retries refused connections
// without a word, and waits forever for a response.
type loggingTransport struct {
	next       http.RoundTripper
	log        *slog.Logger
	serverAddr func() string // of the server, which need not be the host of the URL

	mu              sync.Mutex
	loggedAt        map[string]time.Time // by message, since the last success
	recoveryLimiter *rate.Limiter        // of successes that end a problem, because an API may fail every other request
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

func (t *loggingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	answered := make(chan struct{})
	slow := time.AfterFunc(slowResponseDelay, func() { t.logUntilAnswered(answered) })
	response, err := t.next.RoundTrip(r)
	slow.Stop()
	close(answered)
	switch {
	case errors.Is(r.Context().Err(), context.Canceled):
	case err != nil:
		t.logProblem("cannot reach the API", err)
	case response.StatusCode == http.StatusUnauthorized:
		t.logProblem("the API rejects the credentials", errors.New(response.Status))
	case response.StatusCode == http.StatusForbidden && r.Method == http.MethodGet && !isOptional(r.Context()):
		t.logProblem(forbiddenMessage, fmt.Errorf("GET %s: %s", r.URL.Path, response.Status))
	case response.StatusCode >= http.StatusInternalServerError || response.StatusCode == http.StatusTooManyRequests:
		t.logProblem("the API fails", fmt.Errorf("%s %s: %s", r.Method, r.URL.Path, response.Status))
	default:
		t.logRecovery()
	}
	return response, err
}

// logUntilAnswered logs that a request waits, until it is answered. No other request may come that would say so.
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

// WrappedRoundTripper lets client-go reach the transport, to close its idle connections.
func (t *loggingTransport) WrappedRoundTripper() http.RoundTripper { return t.next }

// forbiddenMessage is the only problem that the success of another request does not end.
const forbiddenMessage = "the API forbids a request"

func (t *loggingTransport) logProblem(message string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.loggedAt[message]) >= logRepeatInterval {
		t.loggedAt[message] = time.Now()
		t.log.Warn(message, "address", t.serverAddr(), "error", err)
	}
}

func (t *loggingTransport) logRecovery() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for message := range t.loggedAt {
		if message != forbiddenMessage && t.recoveryLimiter.Allow() {
			t.loggedAt = map[string]time.Time{forbiddenMessage: t.loggedAt[forbiddenMessage]}
			t.log.Info("the API answers again", "address", t.serverAddr())
			return
		}
	}
}

// SetClientLogger sends the messages of client-go to log, each at most once a minute: every watch would repeat the same
// error at every attempt. It changes the whole process, so call it before there is a client.
func SetClientLogger(log *slog.Logger) {
	klog.SetSlogLogger(slog.New(dedupHandler{log.Handler(), new(recentMessages)}))
}

// dedupHandler is a slog.Handler that drops the messages that it has recently handled.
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

func (h dedupHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return dedupHandler{h.Handler.WithAttrs(a), h.recent}
}
func (h dedupHandler) WithGroup(name string) slog.Handler {
	return dedupHandler{h.Handler.WithGroup(name), h.recent}
}

// recentMessages holds the messages of the current logRepeatInterval.
type recentMessages struct {
	mu       sync.Mutex
	since    time.Time
	messages map[string]bool
}

// addIfNew reports whether the message is new.
func (r *recentMessages) addIfNew(message string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.since) >= logRepeatInterval {
		r.since = time.Now()
		r.messages = map[string]bool{}
	}
	seen := r.messages[message]
	r.messages[message] = true
	return !seen
}
