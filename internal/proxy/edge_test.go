package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/proxytest"
)

// besideNginx runs a check against minato and against nginx, each in front of a backend of its own. Backends may be
// silent for shortTimeout, and clients for the time given.
func besideNginx(t *testing.T, client time.Duration, newBackend func(*testing.T) string,
	check func(t *testing.T, addr string)) {
	t.Run("minato", func(t *testing.T) {
		w := start(t, func(c *Config) { c.Timeouts.ClientIO = client })
		w.change(w.serve("x", newBackend(t)), func(i *model.Ingress) { i.EditPolicy().Upstream.ReadTimeout = shortTimeout })
		check(t, w.plain)
	})
	if engine == route.EngineMinato { // once is enough
		t.Run("nginx", func(t *testing.T) {
			check(t, nginxWith(t, fmt.Sprintf("upstream kept { server %s; keepalive 8; }", newBackend(t)),
				map[string]string{"x": fmt.Sprintf(`client_body_timeout %dms; location / { proxy_pass http://kept;
					proxy_set_header Connection ""; proxy_read_timeout %dms; }`,
					client.Milliseconds(), shortTimeout.Milliseconds())}))
		})
	}
}

// connect opens a connection that ends with the test.
func connect(t testing.TB, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(wait))
	return c
}

func counting(t *testing.T) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		n, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, n, err)
	})
}

// The backend closes each connection when it has read the second request.
func TestASmallPUTSurvivesTheEndOfAKeptConnection(t *testing.T) {
	for method, want := range map[string]string{"PUT": "200 200 200 200", "POST": "200 502 200 502"} {
		t.Run(method, func(t *testing.T) {
			closing := func(t *testing.T) string {
				return proxytest.StartScriptedBackend(t, slices.Repeat([][]string{{hello}}, 4)...)
			}
			besideNginx(t, wait, closing, func(t *testing.T, addr string) {
				var got []string
				for range 4 {
					got = append(got, statusLine.FindStringSubmatch(answersTo(t, addr,
						method+" / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody"))[1])
				}
				if strings.Join(got, " ") != want {
					t.Errorf("%v, want %s", got, want)
				}
			})
		})
	}
}

func TestAPauseOfTheClientIsNoSilenceOfTheBackend(t *testing.T) {
	besideNginx(t, wait, counting, func(t *testing.T, addr string) {
		large := strings.Repeat("x", 100_000)
		bodies := map[string][2]string{
			"4":      {"Content-Length: 4\r\n\r\nbo", "dy"},
			"100001": {"Content-Length: 100001\r\n\r\n" + large, "x"},
			"5":      {"Transfer-Encoding: chunked\r\n\r\n2\r\nbo\r\n", "3\r\ndie\r\n0\r\n\r\n"},
		}
		conns := map[string]net.Conn{}
		for size, parts := range bodies {
			conns[size] = connect(t, addr)
			io.WriteString(conns[size], "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"+parts[0])
		}
		time.Sleep(2 * shortTimeout)
		for size, parts := range bodies {
			io.WriteString(conns[size], parts[1])
			if got, err := io.ReadAll(conns[size]); !strings.HasSuffix(string(got), "\r\n\r\n"+size+" <nil>") {
				t.Errorf("%s bytes: %q, %v", size, got, err)
			}
		}
	})
}

// The test waits less than a connection may be idle, so only the stall can end it. nginx sends no status.
func TestABodyThatStallsEndsItsConnection(t *testing.T) {
	besideNginx(t, shortTimeout, counting, func(t *testing.T, addr string) {
		var conns []net.Conn
		for _, start := range []string{"Content-Length: 9\r\n\r\nhalf", "Content-Length: 90000\r\n\r\nhalf",
			"Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"} {
			conns = append(conns, connect(t, addr))
			io.WriteString(conns[len(conns)-1], "POST / HTTP/1.1\r\nHost: x\r\n"+start)
		}
		for i, c := range conns {
			got, err := io.ReadAll(c)
			told := strings.HasPrefix(string(got), "HTTP/1.1 408 ") && strings.Contains(string(got), "Connection: close\r\n")
			if err != nil || !told && !strings.HasSuffix(t.Name(), "nginx") {
				t.Errorf("request %d: %q, %v", i, got, err)
			}
		}
	})
}

// The client goes on sending after the response has begun. A closed socket would answer that with a reset.
func TestAClientReadsWhyItsHeaderIsTooLarge(t *testing.T) {
	besideNginx(t, wait, counting, func(t *testing.T, addr string) {
		c := connect(t, addr)
		io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nA: "+strings.Repeat("a", 40_000))
		r := bufio.NewReader(c)
		r.Peek(1)
		if _, err := io.Copy(c, io.LimitReader(zeros{}, 32<<20)); err != nil {
			t.Errorf("the rest of the request: %v", err)
		}
		c.(*net.TCPConn).CloseWrite()
		want := "HTTP/1.1 431 "
		if strings.HasSuffix(t.Name(), "nginx") {
			want = "HTTP/1.1 400 "
		}
		if got, err := io.ReadAll(r); err != nil || !strings.HasPrefix(string(got), want) {
			t.Errorf("%.40q, %v", got, err)
		}
	})
}

// quoting is a backend that answers with the head of the request, as it was written.
func quoting(t *testing.T) string {
	return streams(t, func(c net.Conn) {
		for r, head := bufio.NewReader(c), ""; ; {
			line, err := r.ReadString('\n')
			if head += line; err != nil {
				return
			}
			if line == "\r\n" {
				fmt.Fprintf(c, "HTTP/1.1 200 Fine\r\nx-ANSWER: 1\r\nContent-Length: %d\r\n\r\n%s", len(head), head)
				head = ""
			}
		}
	})
}

func TestNamesOfHeadersKeepTheirCaseAndOrder(t *testing.T) {
	besideNginx(t, wait, quoting, func(t *testing.T, addr string) {
		want := []string{"HTTP/1.1 200 Fine\r\n", "\nx-ANSWER: 1\r\n", "\nSOAPAction: a\r\nb-lower: b\r\n"}
		if engine == route.EngineStandard {
			want = []string{"HTTP/1.1 200 OK\r\n", "\nX-Answer: 1\r\n", "\nB-Lower: b\r\nSoapaction: a\r\n"}
		}
		got := answersTo(t, addr, "GET / HTTP/1.1\r\nHost: x\r\nSOAPAction: a\r\nb-lower: b\r\nConnection: close\r\n\r\n")
		for _, part := range want {
			if !strings.Contains(got, part) {
				t.Errorf("there is no %q in\n%s", part, got)
			}
		}
	})
}

func TestAClassThatWasTakenOverUpgradesAWebSocketWithoutConnection(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", streams(t, func(c net.Conn) {
		r, err := http.ReadRequest(bufio.NewReader(c))
		if err != nil || r.Header.Get("Connection") != "Upgrade" {
			io.WriteString(c, hello)
			return
		}
		fmt.Fprintf(c, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", r.Header.Get("Upgrade"))
	}))
	taken := new(model.ProxyConfig)
	for _, c := range []struct {
		class   *model.ProxyConfig
		request string
		want    int
	}{
		{taken, "1.1\r\nUpgrade: websocket", 101}, {taken, "1.1\r\nUpgrade: WebSocket\r\nConnection: close", 101},
		{nil, "1.1\r\nUpgrade: websocket", 200}, {taken, "1.0\r\nUpgrade: websocket", 200},
		{taken, "1.1\r\nUpgrade: h2c", 200}, {taken, "1.1\r\nUpgrade: websocket, h2c", 200},
	} {
		w.change(i, func(i *model.Ingress) { i.TakenOverConfig = c.class })
		conn := connect(t, w.plain)
		io.WriteString(conn, "GET / HTTP/"+c.request+"\r\nHost: x\r\n\r\n")
		if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || res.StatusCode != c.want {
			t.Errorf("%q, taken over %t: %v, %v; want %d", c.request, c.class != nil, res, err, c.want)
		}
		conn.Close()
	}
}
