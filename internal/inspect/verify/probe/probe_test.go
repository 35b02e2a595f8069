package probe

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
)

func listenUDP(t *testing.T) *net.UDPConn {
	c, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// serve starts a server, and returns its addresses.
func serve(t *testing.T, pod string) (tcp, udp string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c := listenUDP(t)
	go serveHTTP(t.Context(), l, pod)
	go serveUDP(t.Context(), c, pod)
	return l.Addr().String(), c.LocalAddr().String()
}

func observe(t *testing.T, p Probe, timeout time.Duration) Observation {
	t.Helper()
	in, _ := json.Marshal(Request{Probes: []Probe{p}, Timeout: timeout})
	var out bytes.Buffer
	var r Response
	if err := HandleRequest(t.Context(), bytes.NewReader(in), &out); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(out.Bytes(), &r); err != nil || len(r.Observations) != 1 {
		t.Fatalf("got %s: %v", out.Bytes(), err)
	}
	return r.Observations[0]
}

func TestTheBackendSaysWhoItIsAndWhoAsks(t *testing.T) {
	tcp, udp := serve(t, "backend-0")
	client := netip.MustParseAddr("127.0.0.1")
	for network, address := range map[string]string{"tcp": tcp, "udp": udp} {
		o := observe(t, Probe{Kind: KindBackend, Network: network, Address: address, Count: 3}, time.Minute)
		if !slices.Equal(o.Answers, []string{"backend-0"}) || o.Source != client || o.Local != client || o.Failure != "" {
			t.Errorf("%s: %+v", network, o)
		}
	}
}

func TestFailuresAreToldApart(t *testing.T) {
	silent := listenUDP(t).LocalAddr().String()
	if o := observe(t, Probe{Network: "udp", Address: silent}, 10*time.Millisecond); o.Failure != TimedOut {
		t.Errorf("a silent server gives %+v", o)
	}
	// A connected socket keeps its port, and the kernel refuses the packets of all other senders.
	closed, err := net.Dial("udp", silent)
	if err != nil {
		t.Fatal(err)
	}
	defer closed.Close()
	if o := observe(t, Probe{Network: "udp", Address: closed.LocalAddr().String()}, time.Minute); o.Failure != Refused {
		t.Errorf("a closed port gives %+v", o)
	}
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	o := observe(t, Probe{Kind: KindBackend, Network: "tcp", Address: other.Listener.Addr().String()}, time.Minute)
	if !slices.Equal(o.Answers, []string{"status 404"}) {
		t.Errorf("another server gives %+v", o)
	}
}

func TestTheServerIsNoRelay(t *testing.T) {
	var requests atomic.Int32
	mock := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer mock.Close()
	tcp, _ := serve(t, "backend-0")
	body, _ := json.Marshal(Request{Probes: []Probe{{Network: "tcp", Address: mock.Listener.Addr().String()}},
		Timeout: time.Minute})
	r, err := http.Post("http://"+tcp, "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	answer, _ := io.ReadAll(r.Body)
	if requests.Load() != 0 || string(answer) != `{"pod":"backend-0","source":"127.0.0.1"}`+"\n" {
		t.Errorf("the mock got %d requests, and the answer is %s", requests.Load(), answer)
	}
}

func TestUDPAmplifiesNothing(t *testing.T) {
	_, udp := serve(t, "backend-0")
	ignored, err := net.Dial("udp", udp)
	if err != nil {
		t.Fatal(err)
	}
	defer ignored.Close()
	for _, query := range []string{greeting, strings.Repeat("x", querySize)} {
		if _, err := io.WriteString(ignored, query); err != nil {
			t.Fatal(err)
		}
	}
	// The server answers in order, so it has read both queries when this one is answered.
	if o := observe(t, Probe{Kind: KindBackend, Network: "udp", Address: udp}, time.Minute); o.Failure != "" {
		t.Fatalf("%+v", o)
	}
	_ = ignored.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if n, err := ignored.Read(make([]byte, querySize)); err == nil {
		t.Errorf("a short or foreign query got %d bytes", n)
	}
}

func TestRecordsAreSortedValues(t *testing.T) {
	c := listenUDP(t)
	zone := map[string][]string{
		"alias.": {"CNAME web.", "A 10.0.0.2", "A 10.0.0.1"}, "srv.": {"SRV 0 100 80 web."}, "empty.": {},
		"autopath.": {"CNAME web.", "CNAME web.", "A 10.0.0.1"},
	}
	go dns.ActivateAndServe(nil, c, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m, name := new(dns.Msg).SetReply(q), q.Question[0].Name
		if zone[name] == nil {
			m.Rcode = dns.RcodeNameError
		}
		for _, text := range zone[name] {
			rr, _ := dns.NewRR(fmt.Sprint(name, " 5 IN ", text))
			m.Answer = append(m.Answer, rr)
		}
		_ = w.WriteMsg(m)
	}))
	for name, want := range map[string]string{
		"alias.": "10.0.0.1 10.0.0.2 web.", "srv.": "web.:80", "empty.": "no records", "unknown.": "NXDOMAIN",
		"autopath.": "10.0.0.1 web.",
	} {
		o := observe(t, Probe{Kind: KindRecords, Network: "udp", Address: c.LocalAddr().String(),
			Name: name, Type: dns.TypeA},
			time.Minute)
		if !slices.Equal(o.Answers, []string{want}) {
			t.Errorf("%s gives %+v, want %q", name, o, want)
		}
	}
}

func TestServeNamesAWrongPort(t *testing.T) {
	if err := Serve(context.Background(), "pod", []string{"8080"}); err == nil || !strings.Contains(err.Error(), `"8080"`) {
		t.Errorf("got %v", err)
	}
}
