package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/http1"
	"minato/internal/proxy/message"
	"minato/internal/proxy/nethttp"
	"minato/internal/route"
	"minato/test/kit/poll"
)

// echoUpgrade switches protocols and sends back what it gets, line by line.
func echoUpgrade(t *testing.T) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "websocket" || r.Header.Get("Sec-Websocket-Key") != "k" {
			http.Error(w, "no upgrade", http.StatusBadRequest)
			return
		}
		c, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		for {
			line, err := rw.ReadString('\n')
			if err != nil {
				return
			}
			io.WriteString(c, "echo "+line)
		}
	})
}

// upgrade opens a WebSocket-like connection through the server.
func upgrade(t *testing.T, c net.Conn) *bufio.Reader {
	t.Helper()
	c.SetDeadline(time.Now().Add(wait))
	io.WriteString(c,
		"GET /chat HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: k\r\n\r\n")
	r := bufio.NewReader(c)
	res, err := http.ReadResponse(r, nil)
	if err != nil || res.StatusCode != http.StatusSwitchingProtocols || res.Header.Get("Upgrade") != "websocket" {
		t.Fatalf("%v %v", res, err)
	}
	return r
}

func TestWebSocket(t *testing.T) {
	w := start(t, nil)
	w.serve("x", echoUpgrade(t))
	for name, dial := range map[string]func() (net.Conn, error){
		"plain": func() (net.Conn, error) { return net.Dial("tcp", w.plain) },
		"TLS":   func() (net.Conn, error) { return tls.Dial("tcp", w.secure, &tls.Config{InsecureSkipVerify: true}) },
	} {
		c, err := dial()
		if err != nil {
			t.Fatal(err)
		}
		r := upgrade(t, c)
		for _, message := range []string{"message", "Content-Length: x", " like a folded line", "\x81\x05hello"} {
			fmt.Fprintf(c, "%s\n", message)
			if line, err := r.ReadString('\n'); line != "echo "+message+"\n" {
				t.Errorf("%s: %q %v", name, line, err)
			}
		}
		c.Close()
	}
	poll.Until(t, "both ends to be closed", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
}

// TestASwitchThatNobodyAskedForEndsTheConnection: requests behind it would not be checked any more.
func TestASwitchThatNobodyAskedForEndsTheConnection(t *testing.T) {
	w := start(t, nil)
	w.serve("x", rubbish(t, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"))
	if got := statuses(t, w.plain, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); got != "502" {
		t.Errorf("answers %s, want one", got)
	}
}

func TestAWebSocketEndsOnlyWithItsOwnRoute(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.BackendIO = 10 * wait })
	own, other := w.serve("x", echoUpgrade(t)), w.serve("y", saying(t, "y"))
	w.serve("z", saying(t, "z")) // so that it goes on listening
	c := connect(t, w.plain)
	r := upgrade(t, c)

	w.edit(func(e *model.Editor) { e.DeleteIngress(other.Name) })
	w.change(own, func(i *model.Ingress) { i.EditPolicy().MaxBody = 1 })
	io.WriteString(c, "still\n")
	if line, err := r.ReadString('\n'); line != "echo still\n" {
		t.Errorf("after other changes: %q %v", line, err)
	}

	w.edit(func(e *model.Editor) { e.DeleteIngress(own.Name) })
	expectClosed(t, r)
}

// expectClosed fails the test unless the proxy closes a connection before its deadline.
func expectClosed(t *testing.T, r io.Reader) {
	t.Helper()
	if _, err := io.ReadAll(r); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection is still open")
	}
}

func TestAWebSocketEndsIfItsRouteIsDeletedDuringTheHandshake(t *testing.T) {
	asked, deleted := make(chan struct{}), make(chan struct{})
	w := start(t, func(c *Config) { c.Timeouts.BackendIO = 10 * wait })
	w.serve("y", saying(t, "y"))
	i := w.serve("x", streams(t, func(c net.Conn) {
		http.ReadRequest(bufio.NewReader(c))
		close(asked)
		<-deleted
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(io.Discard, c)
	}))

	c := connect(t, w.plain)
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	<-asked
	w.edit(func(e *model.Editor) { e.DeleteIngress(i.Name) })
	close(deleted)
	expectClosed(t, c)
}

func TestWebSocketsEndAWhileAfterTheServer(t *testing.T) {
	w := start(t, func(c *Config) { c.GracePeriod = 500 * time.Millisecond })
	w.serve("x", echoUpgrade(t))
	c, err := net.Dial("tcp", w.plain)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r := upgrade(t, c)
	stopping := time.Now()
	w.stop()
	if took := time.Since(stopping); took < w.cfg.GracePeriod {
		t.Errorf("it had only %s", took)
	}
	if _, err := r.ReadByte(); err == nil {
		t.Error("the connection is still there")
	}
}

func TestTheServerEndsWithTheLastWebSocket(t *testing.T) {
	w := start(t, func(c *Config) { c.GracePeriod = time.Hour })
	w.serve("x", echoUpgrade(t))
	c, err := net.Dial("tcp", w.plain)
	if err != nil {
		t.Fatal(err)
	}
	upgrade(t, c)
	go c.Close()
	w.stop()
}

// eachProtocol runs a test over HTTP/1.1 and over HTTP/2, both with TLS.
func eachProtocol(t *testing.T, f func(t *testing.T, http2 bool)) {
	t.Run("HTTP 1.1", func(t *testing.T) { f(t, false) })
	t.Run("HTTP 2", func(t *testing.T) { f(t, true) })
}

func TestResponsesAreStreamed(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w := start(t, nil)
		next := make(chan struct{})
		w.serve("x", backend(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "6")
			for range 3 {
				io.WriteString(w, "ab")
				w.(http.Flusher).Flush()
				<-next
			}
		}))
		res, err := w.client(http2, nil).Get("https://x/")
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			buf := make([]byte, 2)
			if _, err := io.ReadFull(res.Body, buf); err != nil || string(buf) != "ab" {
				t.Fatalf("%q %v", buf, err)
			}
			next <- struct{}{}
		}
		res.Body.Close()
	})
}

// countedConn counts how often something is sent.
type countedConn struct {
	net.Conn
	writes atomic.Int32
}

func (c *countedConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}

// TestAShortAnswerIsWrittenOnce: whatever is known to be whole goes out with the end of the response.
func TestAShortAnswerIsWrittenOnce(t *testing.T) {
	w := start(t, nil)
	w.serve("short", saying(t, "short"))
	w.serve("empty", backend(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	for _, host := range []string{"short", "empty"} {
		client, server := net.Pipe()
		counted := &countedConn{Conn: server}
		w.overPipe(counted)
		go io.WriteString(client, "GET / HTTP/1.1\r\nHost: "+host+"\r\nConnection: close\r\n\r\n")
		if got, _ := io.ReadAll(client); !strings.HasPrefix(string(got), "HTTP/1.1 20") || counted.writes.Load() != 1 {
			t.Errorf("%s: %q in %d writes", host, got, counted.writes.Load())
		}
	}
}

// overPipe gives a connection to an engine of its own, with the filters of the world.
func (w *world) overPipe(c net.Conn) {
	about := &message.Conn{Peer: loopback, PeerString: loopback.String()}
	if engine != route.EngineStandard {
		engine := &http1.Server{Handler: w.chain, IOTimeout: wait, IdleTimeout: wait, Log: w.cfg.Log}
		go engine.Serve(w.t.Context(), c, about, func() {})
		return
	}
	s := nethttp.NewServer(w.t.Context(), w.chain, wait, wait, wait, w.cfg.Budget.HTTP2Window(), nil, w.cfg.Log)
	s.AddConn(c, about, false)
	w.t.Cleanup(func() { s.Shutdown(w.t.Context(), 0, func() {}) })
}

func TestBothWaysAtOnce(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w := start(t, nil)
		w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
			control := http.NewResponseController(w)
			control.EnableFullDuplex()
			control.Flush()
			lines := bufio.NewScanner(r.Body)
			for lines.Scan() {
				fmt.Fprintf(w, "%s!\n", lines.Text())
				control.Flush()
			}
		}))
		body, send := io.Pipe()
		res, err := w.client(http2, nil).Post("https://x/", "text/plain", body)
		if err != nil {
			t.Fatal(err)
		}
		if http2 != (res.ProtoMajor == 2) {
			t.Errorf("protocol %s", res.Proto)
		}
		lines := bufio.NewReader(res.Body)
		for i := range 3 {
			fmt.Fprintf(send, "line %d\n", i)
			if line, err := lines.ReadString('\n'); line != fmt.Sprintf("line %d!\n", i) {
				t.Fatalf("%q %v", line, err)
			}
		}
		send.Close()
		if rest, err := io.ReadAll(lines); err != nil || len(rest) > 0 {
			t.Errorf("at the end: %q %v", rest, err)
		}
		res.Body.Close()
	})
}

func TestAnAnswerBeforeTheEndOfTheBodyArrives(t *testing.T) {
	w := start(t, nil)
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "enough", http.StatusForbidden)
	}))
	c, err := net.Dial("tcp", w.plain)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(wait))
	io.WriteString(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\nfirst bytes")
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || res.StatusCode != http.StatusForbidden {
		t.Fatalf("%v %v", res, err)
	}
	poll.Until(t, "the request to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
}

func TestTrailersAndEarlyHints(t *testing.T) {
	w := start(t, nil)
	w.serve("x", backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Link", "</a.css>; rel=preload")
		w.WriteHeader(http.StatusEarlyHints)
		w.Header().Set("Trailer", "X-Sum")
		io.WriteString(w, "body")
		w.Header().Set("X-Sum", "42")
	}))
	got := w.raw("GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTE: trailers\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 103 Early Hints\r\n") || !strings.Contains(got, "X-Sum: 42") {
		t.Errorf("got\n%s", got)
	}
}

func TestAClientThatGoesAwayEndsTheRequestAtTheBackend(t *testing.T) {
	eachProtocol(t, func(t *testing.T, http2 bool) {
		w := start(t, nil)
		arrived, ended := make(chan struct{}), make(chan struct{})
		i := w.serve("x", backend(t, func(_ http.ResponseWriter, r *http.Request) {
			close(arrived)
			<-r.Context().Done()
			close(ended)
		}))
		ctx, cancel := context.WithCancel(t.Context())
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://x/", nil)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		go func() {
			defer close(done)
			if res, err := w.client(http2, nil).Do(req); err == nil {
				res.Body.Close()
			}
		}()
		<-arrived
		cancel()
		select {
		case <-ended:
		case <-time.After(wait):
			t.Error("the backend goes on")
		}
		<-done
		poll.Until(t, "the count of the request", func() bool {
			return w.metric("requests_total "+i.Name.Name+" default 0") == 1
		})
	})
}

func TestAClientThatAsksBeforeItSendsIsToldToGoOn(t *testing.T) {
	w := start(t, nil)
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) }))
	c, err := net.Dial("tcp", w.plain)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(wait))
	io.WriteString(c,
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n")
	r := bufio.NewReader(c)
	if line, err := r.ReadString('\n'); line != "HTTP/1.1 100 Continue\r\n" {
		t.Fatalf("%q %v", line, err)
	}
	io.WriteString(c, "body")
	if rest, err := io.ReadAll(r); err != nil || !strings.HasSuffix(string(rest), "\r\n\r\nbody") {
		t.Errorf("%q %v", rest, err)
	}
}

func TestConnectionsOfClientsAreKept(t *testing.T) {
	w := start(t, nil)
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) }))
	c, err := net.Dial("tcp", w.plain)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	answers := bufio.NewReader(c)
	for i := range 200 {
		var body io.Reader = strings.NewReader("body")
		if i%2 == 1 {
			body = io.MultiReader(body) // of unknown length, so in chunks
		}
		r, err := http.NewRequest(http.MethodPost, "http://x/", body)
		if err != nil {
			t.Fatal(err)
		}
		c.SetDeadline(time.Now().Add(wait))
		if err := r.Write(c); err != nil {
			t.Fatal(err)
		}
		res, err := http.ReadResponse(answers, r)
		if err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
		if got, err := io.ReadAll(res.Body); err != nil || string(got) != "body" {
			t.Fatalf("request %d: %q, %v", i, got, err)
		}
	}
}

// TestALargeUploadNeedsNoMemory: 256 MB pass, and only a few of them are here at a time.
func TestALargeUploadNeedsNoMemory(t *testing.T) {
	const size = 1 << 28
	w := start(t, nil)
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		n, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, n, err)
	}))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	got := do(t, w.client(false, nil), http.MethodPost, "http://x/", io.LimitReader(zeros{}, size))
	runtime.ReadMemStats(&after)
	if want := fmt.Sprint("200 ", size, nil); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if took := after.TotalAlloc - before.TotalAlloc; took > size/100 {
		t.Errorf("%d bytes were allocated", took)
	}
}

// zeros is a body without end.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
