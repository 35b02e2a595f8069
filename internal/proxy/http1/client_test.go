package http1

import (
	"context"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
	"minato/test/kit/proxytest"
)

const (
	hello = proxytest.HelloResponse
	wait  = time.Minute
)

func dialer(addr string) message.DialFunc {
	return func(context.Context) (net.Conn, *wire.BackendConn, error) {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return nil, nil, err
		}
		socket, err := wire.NewBackendConn(c, wait, wait)
		return socket, socket, err
	}
}

// answering returns a client whose backend answers its first request with this text.
func answering(t *testing.T, answer string) *Client {
	c := NewClient(dialer(proxytest.StartScriptedBackend(t, []string{answer})), wait)
	t.Cleanup(c.CloseIdle)
	return c
}

// kept counts the idle connections.
func (i *idleConnPool) kept() int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return len(i.conns)
}

func ask(t *testing.T, c *Client, method string) (res message.Response, err error) {
	err = c.RoundTrip(t.Context(), &message.Request{Method: method, Host: "backend", Path: "/"}, &res)
	return res, err
}

func TestAConnectionIsKeptOnlyIfItsNextBytesBelongToTheNextResponse(t *testing.T) {
	for name, c := range map[string]struct {
		method, answer, body string
		kept                 bool
	}{
		"length":     {"GET", hello, "hello", true},
		"HEAD":       {"HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", "", true},
		"no content": {"DELETE", "HTTP/1.1 204 No Content\r\n\r\n", "", true},
		"chunks, trailer": {"GET", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nA: b\r\n\r\n",
			"x", true},
		"hints":            {"GET", "HTTP/1.1 103 Early Hints\r\n\r\n" + hello, "hello", true},
		"Connection":       {"GET", "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx", "x", false},
		"HTTP/1.0":         {"GET", "HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\nx", "x", false},
		"a second answer":  {"GET", hello + hello, "hello", false},
		"a body with HEAD": {"HEAD", hello, "", false},
		"length and chunks": {"GET",
			"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
			"x", false},
		"a length without content": {"GET", "HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\n", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			d := answering(t, c.answer)
			res, err := ask(t, d, c.method)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(res.Body.Stream)
			if err != nil || string(body) != c.body {
				t.Errorf("body %q, %v", body, err)
			}
			if kept := d.idle.kept() == 1; kept != c.kept {
				t.Errorf("kept: %v", kept)
			}
		})
	}
}

func TestAConnectionEndsWithAResponseThatNobodyHasRead(t *testing.T) {
	d := answering(t, hello)
	res, err := ask(t, d, "GET")
	if err != nil {
		t.Fatal(err)
	}
	if res.Body.Close(); d.idle.kept() > 0 {
		t.Error("it is kept")
	}
}

func TestMalformedResponsesAreRefused(t *testing.T) {
	for name, answer := range map[string]string{
		"another protocol":       "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n",
		"no HTTP":                "SSH-2.0-OpenSSH\r\n\r\n",
		"a short status":         "HTTP/1.1 20 OK\r\n\r\n",
		"two lengths":            "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nxx",
		"a space after a length": "HTTP/1.1 200 OK\r\nContent-Length : 1\r\n\r\nx",
		"an unknown encoding":    "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
		"a carriage return":      "HTTP/1.1 200 OK\r\nA: 1\rB: 2\r\n\r\n",
		"hints without end":      strings.Repeat("HTTP/1.1 103 Early Hints\r\n\r\n", message.MaxInterimResponses+1) + hello,
	} {
		d := answering(t, answer)
		if res, err := ask(t, d, "GET"); err == nil || d.idle.kept() > 0 {
			t.Errorf("%s: status %d, %d connections are kept", name, res.Status, d.idle.kept())
		}
	}
}

func TestTheHabitsOfSmallDevicesAreAccepted(t *testing.T) {
	res, err := ask(t, answering(t, "HTTP/1.0 200\nA: 1\n\t2\nB c: 3\nContent-Length: 0\nContent-Length: 0\n\n"), "GET")
	if want := (message.Header{{Name: "A", Value: "1 2"}}); err != nil || !slices.Equal(res.Header, want) {
		t.Errorf("%v, %v", res.Header, err)
	}
}

// TestAnAnswerBeforeItsRequestIsDropped: it would be taken for the answer to the next client.
func TestAnAnswerBeforeItsRequestIsDropped(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	top, socket, err := dialer(l.Addr().String())(t.Context())
	backend, acceptErr := l.Accept()
	if err != nil || acceptErr != nil {
		t.Fatal(err, acceptErr)
	}
	defer backend.Close()
	idle, c, scratch := idleConnPool{idleTimeout: wait}, &backendConn{Conn: top, socket: socket}, make([]byte, 1)
	if idle.put(c); idle.get(scratch) != c {
		t.Error("a silent connection is not used again")
	}
	io.WriteString(backend, hello)
	if _, err := top.Read(scratch); err != nil { // so the rest has arrived, too
		t.Fatal(err)
	}
	if idle.put(c); idle.get(scratch) != nil {
		t.Error("the connection is used again")
	}
}

func TestControlCharactersReachNoBackend(t *testing.T) {
	d := NewClient(func(context.Context) (net.Conn, *wire.BackendConn, error) {
		t.Error("it connects")
		return nil, nil, net.ErrClosed
	}, wait)
	for name, change := range map[string]func(*message.Request){
		"value":  func(r *message.Request) { r.Header.Add("X-User", "a\x00b") },
		"name":   func(r *message.Request) { r.Header.Add("X-User: a\r\nB", "b") },
		"host":   func(r *message.Request) { r.Host = "x\r\nA: b" },
		"path":   func(r *message.Request) { r.Path = "/ HTTP/1.1" },
		"query":  func(r *message.Request) { r.Query = "?\n" },
		"method": func(r *message.Request) { r.Method = "GET /admin" },
	} {
		r := message.Request{Method: "GET", Host: "x", Path: "/"}
		if change(&r); d.RoundTrip(t.Context(), &r, new(message.Response)) == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func TestIdleConnectionsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		idle := idleConnPool{idleTimeout: time.Minute}
		for range 2 {
			ours, _ := net.Pipe()
			idle.put(&backendConn{socket: &wire.BackendConn{Conn: &wire.Conn{Conn: ours}}})
			synctest.Sleep(40 * time.Second)
		}
		for _, want := range []int{1, 0} { // after 80 s and 120 s
			synctest.Wait()
			if got := idle.kept(); got != want {
				t.Errorf("%d connections, want %d", got, want)
			}
			synctest.Sleep(40 * time.Second)
		}
	})
}
