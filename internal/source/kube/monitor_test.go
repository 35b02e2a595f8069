package kube

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// slowAPI answers every request after this time.
type slowAPI time.Duration

func (d slowAPI) RoundTrip(*http.Request) (*http.Response, error) {
	time.Sleep(time.Duration(d))
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func TestASilentAPIIsLoggedOnceAMinuteUntilItAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		m := newLoggingTransport(slowAPI(150*time.Second), slog.New(slog.NewTextHandler(&log, nil)),
			func() string { return "" })
		if _, err := m.RoundTrip(httptest.NewRequest(http.MethodGet, "/api", nil)); err != nil {
			t.Fatal(err)
		}
		synctest.Sleep(time.Hour)
		if got := log.String(); strings.Count(got, "does not answer") != 3 || !strings.Contains(got, "answers again") {
			t.Errorf("want warnings after 2, 62 and 122 s, and then the end of the problem:\n%s", got)
		}
	})
}
