package server

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply"
)

// slow is a collector that reports each scrape, and waits until it may go on.
type slow struct{ begun, goOn chan struct{} }

func (slow) Describe(out chan<- *prometheus.Desc) { out <- prometheus.NewDesc("slow", "", nil, nil) }

func (s slow) Collect(chan<- prometheus.Metric) {
	s.begun <- struct{}{}
	<-s.goOn
}

func TestManyScrapesAtATimeAreRefused(t *testing.T) {
	figures := slow{make(chan struct{}), make(chan struct{})}
	metrics := New(Config{Progress: &apply.Progress{}, Collectors: []prometheus.Collector{figures}}).metricsHandler()
	scrape := func() int {
		answer := httptest.NewRecorder()
		metrics.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		return answer.Code
	}
	var scrapes sync.WaitGroup
	for range maxConcurrentScrapes {
		scrapes.Go(func() {
			if code := scrape(); code != http.StatusOK {
				t.Errorf("got %d, want 200", code)
			}
		})
		<-figures.begun
	}
	if code := scrape(); code != http.StatusServiceUnavailable {
		t.Errorf("one more got %d, want 503", code)
	}
	close(figures.goOn)
	scrapes.Wait()
}

// single is a listener of one connection.
type single chan net.Conn

func (s single) Accept() (net.Conn, error) {
	if c, ok := <-s; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (single) Close() error   { return nil }
func (single) Addr() net.Addr { return &net.TCPAddr{} }

func TestAClientThatReadsNothingIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, conn := net.Pipe()
		defer client.Close()
		l := make(single, 1)
		l <- conn
		close(l)
		ended := make(chan error, 1)
		server := newHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, err := w.Write(make([]byte, 1<<20))
			ended <- err
		}))
		go server.Serve(l)
		if _, err := io.WriteString(client, "GET /metrics HTTP/1.0\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the answer ended with %v", err)
		}
	})
}
