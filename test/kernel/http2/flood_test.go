//go:build linux

package http2

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	h2 "golang.org/x/net/http2"
	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/handover"
	"minato/test/kit/proxyserver"
	"minato/test/kit/proxytest"
)

// The proxy has floodMemory for clients. One of them floods it over floodConns connections at a time.
const (
	floodMemory = 128 << 20
	floodConns  = 64
)

// flood is a published way to exhaust a server. send is called with the numbers 1, 3, 5 and so on.
type flood struct {
	window uint32 // of each stream
	times  uint32
	send   func(f *proxytest.FrameClient, id uint32) error
}

// afterRequest opens stream 1, and leaves the further frames to send.
func afterRequest(path string, send func(*proxytest.FrameClient) error) flood {
	return flood{0, 20_000, func(f *proxytest.FrameClient, id uint32) error {
		if id == 1 {
			return f.SendHeaders(1, path != "/wait", proxytest.RequestFields("POST", path)...)
		}
		return send(f)
	}}
}

// eachRequest opens streams, and calls then for each of them.
func eachRequest(times uint32, then func(f *proxytest.FrameClient, id uint32) error) flood {
	return flood{0, times, func(f *proxytest.FrameClient, id uint32) error {
		f.SendHeaders(id, false, proxytest.RequestFields("POST", "/wait")...)
		return then(f, id)
	}}
}

func requests(window uint32, fields ...string) flood {
	return flood{window, 128, func(f *proxytest.FrameClient, id uint32) error {
		f.WriteWindowUpdate(0, 1<<23)
		return f.SendHeaders(id, true, proxytest.RequestFields("GET", "/endless", fields...)...)
	}}
}

func continuations(fields ...string) flood {
	return flood{0, 50_000, func(f *proxytest.FrameClient, id uint32) error {
		if id == 1 {
			return f.WriteHeaders(h2.HeadersFrameParam{StreamID: 1})
		}
		return f.WriteContinuation(1, false, f.EncodeHeaderBlock(fields...))
	}}
}

var floods = map[string]flood{
	"rapid reset, CVE-2023-44487": eachRequest(3000, func(f *proxytest.FrameClient, id uint32) error {
		return f.WriteRSTStream(id, h2.ErrCodeCancel)
	}),
	"provoked resets, CVE-2025-8671": eachRequest(3000, func(f *proxytest.FrameClient, id uint32) error {
		return f.WriteWindowUpdate(id, 0)
	}),
	"malformed requests, CVE-2019-9514": {0, 3000, func(f *proxytest.FrameClient, id uint32) error {
		f.SendHeaders(id, false, ":method=POST")
		return f.WriteData(id, false, make([]byte, 1<<10))
	}},
	"uploads that wait": eachRequest(8, func(f *proxytest.FrameClient, id uint32) (err error) {
		for range 60 {
			err = f.WriteData(id, false, make([]byte, 16<<10))
		}
		return err
	}),
	"CONTINUATION, CVE-2023-45288":     continuations("a=b"),
	"empty CONTINUATION":               continuations(),
	"expanding headers, CVE-2016-6581": requests(0, slices.Repeat([]string{"a=" + strings.Repeat("b", 3000)}, 500)...),
	"many cookies":                     requests(0, slices.Repeat([]string{"cookie=" + strings.Repeat("b", 3000)}, 11)...),
	"empty headers, CVE-2019-9516":     requests(0, slices.Repeat([]string{"a="}, 990)...),
	"closed windows":                   requests(0),
	"open windows, CVE-2019-9517":      requests(1 << 23),
	"tiny windows, CVE-2019-9511": afterRequest("/endless", func(f *proxytest.FrameClient) error {
		return f.WriteWindowUpdate(1, 1)
	}),
	"PING, CVE-2019-9512": afterRequest("/wait", func(f *proxytest.FrameClient) error {
		return f.WritePing(false, [8]byte{})
	}),
	"PRIORITY, CVE-2019-9513": afterRequest("/wait", func(f *proxytest.FrameClient) error {
		return f.WritePriority(1, h2.PriorityParam{})
	}),
	"SETTINGS, CVE-2019-9515": afterRequest("/wait", func(f *proxytest.FrameClient) error {
		return f.WriteSettings()
	}),
	"empty DATA, CVE-2019-9518": afterRequest("/wait", func(f *proxytest.FrameClient) error {
		return f.WriteData(1, false, nil)
	}),
	"tiny DATA": afterRequest("/wait", func(f *proxytest.FrameClient) error {
		return f.WriteData(1, false, []byte{1})
	}),
}

// run sends the flood over one connection, which it leaves open and never reads.
func (fl flood) run(t *testing.T, at string) {
	socket, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", at)
	if err != nil {
		t.Error(err)
		return
	}
	t.Cleanup(func() { socket.Close() })
	socket.SetDeadline(time.Now().Add(wait))
	c := tls.Client(socket, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	if err := c.Handshake(); err != nil {
		t.Error(err)
	}
	out := bufio.NewWriterSize(c, 64<<10)
	f := proxytest.NewFrameClient(out, nil, h2.Setting{ID: h2.SettingInitialWindowSize, Val: fl.window})
	for id := uint32(1); id < 2*fl.times && fl.send(f, id) == nil; id += 2 {
	}
	out.Flush()
}

func TestAnotherClientIsServedDuringEachFlood(t *testing.T) {
	if backend := os.Getenv(backendVariable); backend != "" {
		serveWithLittleMemory(t, backend)
		return
	}
	for name, fl := range floods {
		t.Run(name, func(t *testing.T) {
			at, process := startLimitedProxy(t)
			sending, sent := context.WithCancel(t.Context())
			var conns sync.WaitGroup
			defer conns.Wait()
			for range floodConns {
				conns.Go(func() { fl.run(t, at) })
			}
			go func() { conns.Wait(); sent() }()
			for afterwards := 0; afterwards < 100; { // the proxy may still be reading
				if askAsAnotherClient(t, at); sending.Err() != nil {
					afterwards++
				}
			}
			status, _ := process.NewStatus()
			t.Logf("the proxy has needed %d MB", status.VmHWM>>20)
		})
	}
}

func newClient() *http.Client {
	return &http.Client{Timeout: wait,
		Transport: &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
}

func askAsAnotherClient(t *testing.T, at string) {
	client := newClient()
	defer client.CloseIdleConnections()
	res, err := client.Get("https://" + at)
	if err != nil {
		t.Fatal(err)
	}
	if res.Body.Close(); res.StatusCode != http.StatusOK || res.ProtoMajor != 2 {
		t.Fatalf("another client gets %s over %s", res.Status, res.Proto)
	}
}

// backendVariable makes the test's program the proxy.
const backendVariable = "MINATO_TEST_BACKEND"

func startLimitedProxy(t *testing.T) (at string, _ procfs.Proc) {
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/wait":
			<-t.Context().Done()
		case "/endless":
			for block, err := make([]byte, 16<<10), error(nil); err == nil; {
				_, err = w.Write(block)
			}
		}
	}))
	backend.Config.ConnState = func(c net.Conn, _ http.ConnState) { c.(*net.TCPConn).SetWriteBuffer(64 << 10) }
	backend.Start()
	t.Cleanup(backend.Close)
	test, _, _ := strings.Cut(t.Name(), "/")
	cmd := exec.Command(os.Args[0], "-test.run=^"+test+"$")
	cmd.Env, cmd.Stderr = []string{backendVariable + "=" + backend.Listener.Addr().String(), "GOMAXPROCS=2"}, os.Stderr
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if in.Close(); cmd.Wait() != nil {
			t.Errorf("the proxy has ended with %s", cmd.ProcessState)
		}
	})
	fmt.Fscanln(out, &at)
	process, _ := procfs.NewProc(cmd.Process.Pid)
	return at, process
}

// serveWithLittleMemory runs until its input ends. The kernel refuses more memory, and Go then ends the process.
func serveWithLittleMemory(t *testing.T, backend string) {
	limits := connlimit.NewWithCapacity(1<<14, floodMemory, slog.New(slog.DiscardHandler))
	cfg := proxy.Config{Budget: limits.Budget, HandoverSockets: handover.New(), GracePeriod: time.Millisecond}
	cfg.HandoverSockets.WrapListeners(limits.Listener)
	p := proxyserver.Start(t, cfg, backend, model.HTTP)
	self, _ := procfs.Self()
	status, err := self.NewStatus()
	if most := status.VmData + floodMemory; err == nil {
		err = unix.Setrlimit(unix.RLIMIT_DATA, &unix.Rlimit{Cur: most, Max: most})
	}
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println(p.Secure)
	io.Copy(io.Discard, os.Stdin)
}
