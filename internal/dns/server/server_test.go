package server

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/sys/handover"
	"minato/test/kit/dnstest"
	"minato/test/kit/poll"
)

// testZone is the zone of all tests here.
var testZone = dns.Zone{
	Domain:          "cluster.local",
	ReverseCIDRs:    []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12"), netip.MustParsePrefix("10.244.0.0/16")},
	NameserverAddrs: []netip.Addr{netip.MustParseAddr("10.96.0.10")},
	DNSService:      model.ServiceName{Namespace: "kube-system", Name: "kube-dns"},
}

// world is a small complete cluster.
func world() *model.Snapshot {
	addr := netip.MustParseAddr
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetNamespace("default", true)
		e.SetService(&model.Service{
			Name: model.ServiceName{Namespace: "default", Name: "web"}, ClusterIPs: []netip.Addr{addr("10.96.1.1")},
			Ports: []model.Port{{Name: "http", Protocol: model.TCP, Port: 80}},
		})
		var many []model.Backend
		for i := range 120 {
			many = append(many, model.Backend{Addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 244, 1, byte(i + 1)}), 80),
				Protocol: model.TCP, Ready: true})
		}
		e.SetService(&model.Service{
			Name: model.ServiceName{Namespace: "default", Name: "many"}, Headless: true,
			Slices: []*model.BackendSlice{{Backends: many}},
		})
		e.SetService(&model.Service{
			Name: model.ServiceName{Namespace: "default", Name: "out"}, Type: model.TypeExternalName,
			ExternalName: "www.example.com",
		})
		e.SetComplete()
	})
}

func testTable(t testing.TB, s *model.Snapshot) *dns.Table {
	t.Helper()
	table, err := dns.NewTable(testZone)
	if err != nil {
		t.Fatal(err)
	}
	if err := table.Publish(context.Background(), s, nil); err != nil {
		t.Fatal(err)
	}
	return table
}

var discard = slog.New(slog.DiscardHandler)

// start runs a server on a free loopback port and returns its address.
func start(t testing.TB, cfg Config) string {
	t.Helper()
	_, at := startServer(t, cfg)
	return at
}

// startServer runs a server at cfg.Addrs, or else on a free loopback port.
func startServer(t testing.TB, cfg Config) (*Server, string) {
	t.Helper()
	if cfg.Addrs == nil {
		pc, l := dnstest.BothFree(t)
		cfg.Addrs, cfg.Port = []netip.Addr{netip.MustParseAddr("127.0.0.1")}, l.Addr().(*net.TCPAddr).AddrPort().Port()
		pc.Close()
		l.Close()
	}
	if cfg.Log == nil {
		cfg.Log = discard
	}
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("the server ended with %v", err)
		}
	})
	poll.Until(t, "the server to be ready", func() bool { ok, _ := s.Ready(); return ok })
	return s, netip.AddrPortFrom(cfg.Addrs[0], s.cfg.Port).String()
}

func TestAnswersOverUDPAndTCP(t *testing.T) {
	server := start(t, Config{Table: testTable(t, world())})
	for _, network := range []string{"udp", "tcp"} {
		r := dnstest.Exchange(t, network, server, dnstest.Question("WEB.default.svc.Cluster.Local.", mdns.TypeA))
		want := "WEB.default.svc.Cluster.Local.\t5\tIN\tA\t10.96.1.1"
		if len(r.Answer) != 1 || r.Answer[0].String() != want || !r.Authoritative {
			t.Errorf("over %s: got %v, want %s", network, r, want)
		}
	}
}

func TestAPortOfAnotherProgramIsTakenOnceItIsFree(t *testing.T) {
	other, l := dnstest.BothFree(t)
	l.Close()
	at := netip.MustParseAddrPort(other.LocalAddr().String())
	s, err := New(Config{Addrs: []netip.Addr{at.Addr()}, Port: at.Port(), AddrsExist: true, Table: testTable(t, world()),
		Log: discard})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- s.Run(ctx) }()
	poll.Until(t, "the server to say who has the port", func() bool {
		_, reason := s.Ready()
		return strings.Contains(reason, "another program has UDP "+at.String())
	})
	other.Close()
	poll.Until(t, "the server to be ready", func() bool { ok, _ := s.Ready(); return ok })
	cancel()
	if err := <-done; err != nil {
		t.Errorf("the server ended with %v", err)
	}
}

func TestASuccessorTakesOverWithoutALostQuestion(t *testing.T) {
	path := filepath.Join(t.TempDir(), "handover")
	predecessor := handover.New()
	var cfg Config
	pc, l := dnstest.BothFree(t)
	cfg.Addrs, cfg.Port = []netip.Addr{netip.MustParseAddr("127.0.0.1")}, l.Addr().(*net.TCPAddr).AddrPort().Port()
	pc.Close()
	l.Close()
	cfg.Table, cfg.Log, cfg.Handover = testTable(t, world()), discard, predecessor
	run := func(set *handover.Set) (stop context.CancelFunc, ended chan error) {
		c := cfg
		c.Handover = set
		s, err := New(c)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended = make(chan error, 1)
		go func() { ended <- s.Run(ctx) }()
		poll.Until(t, "a server to be ready", func() bool { ok, _ := s.Ready(); return ok })
		return cancel, ended
	}
	stopFirst, firstEnded := run(predecessor)
	served, release := context.WithCancel(t.Context())
	defer release()
	go predecessor.AwaitSuccessor(served, path, func() {}, func() {})
	poll.Until(t, "the predecessor to offer its sockets", func() bool { _, err := os.Stat(path); return err == nil })

	// Clients ask all the time; each question is sent once.
	stop, failed, asked := make(chan struct{}), make(chan string, 4), atomic.Int64{}
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			c := mdns.Client{Timeout: time.Minute}
			for {
				select {
				case <-stop:
					return
				default:
				}
				asked.Add(1)
				if m, _, err := c.Exchange(web(), l.Addr().String()); err != nil || len(m.Answer) != 1 {
					failed <- fmt.Sprintf("got %v (%v)", m, err)
					return
				}
			}
		})
	}
	next, err := handover.Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Table, err = dns.NewTable(testZone); err != nil { // the successor's is empty for a moment
		t.Fatal(err)
	}
	time.AfterFunc(50*time.Millisecond, func() {
		if err := cfg.Table.Publish(context.Background(), world(), nil); err != nil {
			t.Error(err)
		}
	})
	stopNext, nextEnded := run(next)
	before := asked.Load()
	poll.Until(t, "questions to both", func() bool { return asked.Load() > before+100 })
	if err := next.NotifyReady(); err != nil {
		t.Error(err)
	}
	stopFirst()
	if err := <-firstEnded; err != nil {
		t.Errorf("the predecessor ended with %v", err)
	}
	before = asked.Load()
	poll.Until(t, "questions to the successor", func() bool { return asked.Load() > before+100 })
	close(stop)
	wg.Wait()
	stopNext()
	if err := <-nextEnded; err != nil {
		t.Errorf("the successor ended with %v", err)
	}
	select {
	case f := <-failed:
		t.Error(f)
	default:
	}
}

func TestMetricsOverHTTP(t *testing.T) {
	pc, l := dnstest.BothFree(t)
	defer pc.Close()
	port := l.Addr().(*net.TCPAddr).AddrPort().Port()
	l.Close()
	start(t, Config{Table: testTable(t, world()), MetricsPort: port})
	r, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", port))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if b, err := io.ReadAll(r.Body); err != nil || !strings.Contains(string(b), "coredns_build_info") {
		t.Errorf("/metrics: %s %s (%v)", r.Status, b, err)
	}
}
