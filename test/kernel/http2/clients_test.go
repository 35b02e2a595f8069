//go:build linux

package http2

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/proxy/wire"
	"minato/internal/route"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/proxyserver"
	"minato/test/kit/testenv"
)

const (
	frontAddr   = "127.0.0.1:443"
	backendAddr = "127.0.0.1:8000"
	site        = "https://127.0.0.1/"
	uploadSize  = 100_000
)

// page sends 200 uploads, 40 at a time. It cancels as many requests, as when the user leaves a page. GOAWAY falls between
// the bursts: within one, Chromium loses requests with every server.
const page = `<script>
const body = "a".repeat(100000), one = async () => {
  const left = new AbortController(), dropped = fetch("/wait", {signal: left.signal, cache: "no-store"}).catch(() => {})
  if (await (await fetch("/echo", {method: "POST", body})).text() != body) throw "a wrong body"
  left.abort()
}
;(async () => { for (let i = 0; i < 5; i++) await Promise.all([...Array(40)].map(one)) })()
  .then(() => performance.getEntriesByType("navigation")[0].nextHopProtocol, String).then(text => fetch("/end?" + text))
</script>`

// rollout replaces the proxy of an Ingress pod. A relay imitates the Service in front of it.
type rollout struct {
	t               *testing.T
	ns              netns.NS
	protocol        model.UpstreamProtocol
	requests, conns atomic.Int32
	end             chan string // of the page

	mu      sync.Mutex
	current proxyserver.Proxy
	started uint16
}

func startRollout(t *testing.T, protocol model.UpstreamProtocol) *rollout {
	t.Parallel()
	r := &rollout{t: t, ns: netnstest.NewNamespace(t, "http2"), protocol: protocol, end: make(chan string, 1)}
	r.replace()
	front := r.listen(frontAddr)
	go func() {
		for client, err := front.Accept(); err == nil; client, err = front.Accept() {
			go r.relay(client)
		}
	}()
	t.Cleanup(func() {
		if r.started < 5 {
			t.Errorf("only %d proxies have run", r.started)
		}
	})
	return r
}

func (r *rollout) listen(addr string) (l net.Listener) {
	if err := r.ns.Do(func() (err error) { l, err = net.Listen("tcp", addr); return err }); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { l.Close() })
	return l
}

func (r *rollout) relay(client net.Conn) {
	defer client.Close()
	hello := make([]byte, 16<<10)
	n, err := client.Read(hello)
	if err != nil {
		return
	}
	r.mu.Lock() // a pod goes on listening until the Service sends it nothing, so it must have accepted this one
	pod, err := r.ns.DialContext(r.t.Context(), "tcp", r.current.Secure.String())
	if err == nil {
		defer pod.Close()
		pod.Write(hello[:n])
		_, err = io.CopyN(client, pod, 1)
	}
	if r.mu.Unlock(); err == nil {
		r.conns.Add(1)
		wire.CopyBidirectional(r.t.Context(), client, pod, wait)
	}
}

func (r *rollout) replace() {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.current
	r.started++
	r.current = proxyserver.Start(r.t, proxy.Config{Netns: r.ns, Pod: new(proxy.PodConfig), GracePeriod: wait,
		ProxyServicePorts: route.Ports{HTTP: 1000 + r.started, HTTPS: 2000 + r.started}}, backendAddr, r.protocol)
	if old.Stop != nil {
		go old.Stop()
	}
}

func (r *rollout) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	switch req.URL.Path {
	case "/":
		io.WriteString(w, page)
	case "/wait":
		<-req.Context().Done()
	case "/end":
		r.end <- req.URL.RawQuery
	case "/echo":
		content, _ := io.ReadAll(req.Body)
		if r.requests.Add(1)%40 == 0 {
			r.replace()
			// GOAWAY must arrive during this request. A spare connection without requests gets it after two seconds.
			time.Sleep(4 * time.Second)
		}
		w.Write(content)
	}
}

func startWeb(t *testing.T, client string) *rollout {
	testenv.RequireBinary(t, client)
	r := startRollout(t, model.HTTP)
	go http.Serve(r.listen(backendAddr), r)
	t.Cleanup(func() {
		if n := r.requests.Load(); n != 200 {
			t.Errorf("the backend has got %d of 200 uploads", n)
		}
	})
	return r
}

func TestCurlAndNghttpLoseNothingInARollout(t *testing.T) {
	file := filepath.Join(t.TempDir(), "upload")
	if err := os.WriteFile(file, make([]byte, uploadSize), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, argv := range [][]string{ // each sends ten uploads
		{"curl", "-fksS", "--noproxy", "*", "--http2", "--data-binary", "@" + file, site + "echo?[0-9]"},
		{"nghttp", "--no-verify-peer", "--multiply=10", "--data", file, "--trailer", "a: b", "--padding=9", site + "echo"},
	} {
		t.Run(argv[0], func(t *testing.T) {
			r := startWeb(t, argv[0])
			inParallel(t, 4, 5, func() error {
				out, err := netnstest.TryRun(r.ns, argv...)
				if err == nil && out != strings.Repeat("\x00", 10*uploadSize) {
					err = fmt.Errorf("the responses have %d bytes", len(out))
				}
				return err
			})
		})
	}
}

func inParallel(t *testing.T, clients, times int, f func() error) {
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			for range times {
				if err := f(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
}

func TestChromiumLosesNothingInARollout(t *testing.T) {
	r := startWeb(t, "chromium")
	cmd := exec.Command("chromium", "--headless=new", "--no-sandbox", "--disable-gpu", "--no-proxy-server",
		"--ignore-certificate-errors", "--remote-debugging-port=0", "--user-data-dir="+t.TempDir(), site)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := netnstest.Start(r.ns, cmd); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	select {
	case end := <-r.end:
		if end != "h2" {
			t.Errorf("the page ends with %q", end)
		}
	case <-time.After(3 * wait):
		t.Error("the page does not end")
	}
}

func TestGRPCLosesNothingInARollout(t *testing.T) {
	r, server, service := startRollout(t, model.GRPC), grpc.NewServer(), health.NewServer()
	healthpb.RegisterHealthServer(server, service)
	go server.Serve(r.listen(backendAddr))
	defer server.Stop()
	conn, err := grpc.NewClient("passthrough:///"+frontAddr,
		grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})),
		grpc.WithContextDialer(func(ctx context.Context, at string) (net.Conn, error) { return r.ns.DialContext(ctx, "tcp", at) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	client := healthpb.NewHealthClient(conn)
	watch, err := client.Watch(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	_, first := watch.Recv()
	for range 4 {
		before, start := r.conns.Load(), time.Now()
		r.replace()
		inParallel(t, 20, 1, func() (err error) {
			for err == nil && r.conns.Load() == before {
				if _, err = client.Check(t.Context(), nil); time.Since(start) > wait {
					return errors.New("the client stays at the old proxy")
				}
			}
			return err
		})
	}
	service.Shutdown()
	if _, second := watch.Recv(); errors.Join(first, second) != nil {
		t.Errorf("a stream through the first proxy: %v, %v", first, second)
	}
}
