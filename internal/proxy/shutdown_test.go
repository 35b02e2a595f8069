package proxy

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/handover"
	"minato/test/kit/poll"
)

// startPod runs the proxy of an Ingress pod that gives WebSockets almost no time.
func startPod(t *testing.T, pod PodConfig) *world {
	return start(t, func(c *Config) {
		c.Pod, c.ProxyServicePorts, c.GracePeriod = &pod, c.Ports, 50*time.Millisecond
		c.Timeouts.BackendIO = 10 * wait
	})
}

// heldDownload is a response whose backend holds back the second half.
type heldDownload struct {
	t       testing.TB
	body    io.Reader
	proceed chan struct{}
}

// finish lets the backend go on, and expects the whole response.
func (d heldDownload) finish() {
	d.t.Helper()
	close(d.proceed)
	if _, err := io.ReadAll(d.body); err != nil {
		d.t.Errorf("the download was cut: %v", err)
	}
}

// expectCut waits until the proxy ends the response.
func (d heldDownload) expectCut() {
	d.t.Helper()
	if _, err := io.ReadAll(d.body); err == nil || os.IsTimeout(err) {
		d.t.Errorf("the download was not cut: %v", err)
	}
}

// startDownload begins a download from a new host.
func (w *world) startDownload(host string, http2 bool) heldDownload {
	proceed := make(chan struct{})
	w.serve(host, backend(w.t, func(out http.ResponseWriter, r *http.Request) {
		out.Header().Set("Content-Length", "2")
		io.WriteString(out, "a")
		http.NewResponseController(out).Flush()
		select {
		case <-proceed:
			io.WriteString(out, "b")
		case <-r.Context().Done():
		}
	}))

	res, err := w.client(http2, nil).Get("https://" + host + "/")
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { res.Body.Close() })
	return heldDownload{t: w.t, body: res.Body, proceed: proceed}
}

func TestAPodWaitsForRequestsButNotForWebSockets(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w := startPod(t, PodConfig{})
		w.serve("x", echoUpgrade(t))
		webSocket := upgrade(t, connect(t, w.plain))
		download := w.startDownload("download", http2)

		go w.stop()
		if _, err := webSocket.ReadByte(); err == nil || os.IsTimeout(err) {
			t.Errorf("the WebSocket is still open: %v", err)
		}
		time.Sleep(2 * w.cfg.GracePeriod)
		download.finish()
		w.stop() // fails if the proxy waits although no request runs
	})
}

func TestWorkerShutdownTimeoutLimitsTheWait(t *testing.T) {
	s := startSite(t, func(c *Config) {
		c.Pod, c.ProxyServicePorts, c.Timeouts.BackendIO = new(PodConfig), c.Ports, 10*wait
	})
	if grace, _ := s.shutdownTimeouts(); grace != 240*time.Second {
		t.Errorf("by default, requests get %v", grace)
	}

	s.takeOver(map[string]string{"worker-shutdown-timeout": "100ms"})
	s.apply(ownClass)
	s.snapshot = s.latestSnapshot.Load()
	download := s.startDownload("download", false)
	go s.stop()
	download.expectCut()
}

func TestAPodWithHostPortsKeepsThemOpenWhileItWaits(t *testing.T) {
	w := startPod(t, PodConfig{SourceRangesService: model.IngressService})
	w.serve("x", echoUpgrade(t))
	w.serve("y", saying(t, "y"))
	upgrade(t, connect(t, w.plain))
	first := w.startDownload("first", false)

	awaited := make(chan struct{})
	go func() {
		w.AwaitLongRequests(t.Context())
		close(awaited)
	}()
	expectWaiting := func() {
		t.Helper()
		select {
		case <-awaited:
			t.Fatal("the pod does not wait for a download")
		case <-time.After(4 * w.cfg.GracePeriod):
		}
		begins(t, "a new client", w.get("http://y/"), "200")
	}

	expectWaiting()
	second := w.startDownload("second", true)
	first.finish()
	expectWaiting()
	second.finish()
	select {
	case <-awaited:
	case <-time.After(wait):
		t.Error("the pod waits for a WebSocket")
	}

	// Once the ports are closed, no request may keep them dark for long.
	last := w.startDownload("last", false)
	go w.stop()
	last.expectCut()
}

func TestAReplacedProcessWaitsForRequests(t *testing.T) {
	path, sockets := filepath.Join(t.TempDir(), "handover"), handover.New()
	w := start(t, func(c *Config) { c.HandoverSockets = sockets })
	if grace, _ := w.shutdownTimeouts(); grace != shortGracePeriod {
		t.Errorf("without a successor, requests get %v", grace)
	}

	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	serving.Go(func() { sockets.AwaitSuccessor(ctx, path, func() {}, func() {}) })
	poll.Until(t, "the socket for a successor", func() bool { _, err := os.Stat(path); return err == nil })
	inherited, err := handover.Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer inherited.Close()

	if grace, _ := w.shutdownTimeouts(); grace != 240*time.Second {
		t.Errorf("with a successor, requests get %v", grace)
	}
}
