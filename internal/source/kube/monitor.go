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
	silence    = 2 * time.Second // how long the API may take to begin a response before the log says so
	remindTime = time.Minute     // how often a lasting problem is logged
)

// monitor is an http.RoundTripper that logs why requests to the API fail. client-go retries refused connections
// without a word, and waits forever for a response.
type monitor struct {
	next    http.RoundTripper
	log     *slog.Logger
	address func() string // of the server, which need not be the host of the URL

	mu      sync.Mutex
	logged  map[string]time.Time // by message, since the last success
	changes *rate.Limiter        // of successes that end a problem, because an API may fail every other request
}

func newMonitor(next http.RoundTripper, log *slog.Logger, address func() string) *monitor {
	return &monitor{
		next:    next,
		log:     log,
		address: address,
		logged:  map[string]time.Time{},
		changes: rate.NewLimiter(rate.Every(remindTime), 3),
	}
}

func (m *monitor) RoundTrip(r *http.Request) (*http.Response, error) {
	answered := make(chan struct{})
	slow := time.AfterFunc(silence, func() { m.remind(answered) })
	response, err := m.next.RoundTrip(r)
	slow.Stop()
	close(answered)
	switch {
	case errors.Is(r.Context().Err(), context.Canceled):
	case err != nil:
		m.problem("cannot reach the API", err)
	case response.StatusCode == http.StatusUnauthorized:
		m.problem("the API rejects the credentials", errors.New(response.Status))
	case response.StatusCode == http.StatusForbidden && r.Method == http.MethodGet && !isOptional(r.Context()):
		m.problem(forbidden, fmt.Errorf("GET %s: %s", r.URL.Path, response.Status))
	case response.StatusCode >= http.StatusInternalServerError || response.StatusCode == http.StatusTooManyRequests:
		m.problem("the API fails", fmt.Errorf("%s %s: %s", r.Method, r.URL.Path, response.Status))
	default:
		m.success()
	}
	return response, err
}

// remind logs that a request waits, until it is answered. No other request may come that would say so.
func (m *monitor) remind(answered <-chan struct{}) {
	for waited := silence; ; waited += remindTime {
		m.problem("the API does not answer", fmt.Errorf("no response after %s", waited))
		select {
		case <-answered:
			return
		case <-time.After(remindTime):
		}
	}
}

// WrappedRoundTripper lets client-go reach the transport, to close its idle connections.
func (m *monitor) WrappedRoundTripper() http.RoundTripper { return m.next }

// forbidden is the only problem that the success of another request does not end.
const forbidden = "the API forbids a request"

func (m *monitor) problem(message string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.logged[message]) >= remindTime {
		m.logged[message] = time.Now()
		m.log.Warn(message, "address", m.address(), "error", err)
	}
}

func (m *monitor) success() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for message := range m.logged {
		if message != forbidden && m.changes.Allow() {
			m.logged = map[string]time.Time{forbidden: m.logged[forbidden]}
			m.log.Info("the API answers again", "address", m.address())
			return
		}
	}
}

// SetClientLogger sends the messages of client-go to log, each at most once a minute: every watch would repeat the same
// error at every attempt. It changes the whole process, so call it before there is a client.
func SetClientLogger(log *slog.Logger) {
	klog.SetSlogLogger(slog.New(sparing{log.Handler(), new(recent)}))
}

// sparing is a slog.Handler that drops the messages that it has recently handled.
type sparing struct {
	slog.Handler
	recent *recent
}

func (h sparing) Handle(ctx context.Context, r slog.Record) error {
	if !h.recent.add(r.Message) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h sparing) WithAttrs(a []slog.Attr) slog.Handler {
	return sparing{h.Handler.WithAttrs(a), h.recent}
}
func (h sparing) WithGroup(name string) slog.Handler {
	return sparing{h.Handler.WithGroup(name), h.recent}
}

// recent holds the messages of the current remindTime.
type recent struct {
	mu       sync.Mutex
	since    time.Time
	messages map[string]bool
}

// add reports whether the message is new.
func (r *recent) add(message string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.since) >= remindTime {
		r.since = time.Now()
		r.messages = map[string]bool{}
	}
	known := r.messages[message]
	r.messages[message] = true
	return !known
}
