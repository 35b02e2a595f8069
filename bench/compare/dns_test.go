//go:build linux

package compare

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// dnsSize is the cluster whose names are asked for.
var dnsSize = size{10000, 2}

// TestDNS prints how much processor time one question costs. Each server has one processor, and dnsperf the other one.
func TestDNS(t *testing.T) {
	needPrograms(t)
	api, all := dnsSize.api(), append(dnsServers(), nsd())
	for _, file := range otherBuilds() {
		all = append(all, all[0].builtAs(file))
	}
	files := map[string]string{}
	for kind, questions := range questions() {
		files[kind] = write(t.TempDir(), "questions", strings.Join(questions, "\n"))
	}
	servers, worlds := map[string]*running{}, map[string]*world{}
	var peers []peer
	for _, p := range all {
		if p.wanted() {
			w := newWorld(t)
			w.serveUpstream(t)
			worlds[p.name] = w
			servers[p.name], peers = w.start(t, p.onOneProcessor(), api), append(peers, p)
			w.waitForName(t, p.dnsPort, dnsSize.last())
			t.Logf("%-18s %4.0f MB at the start", p.name, servers[p.name].rss())
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(files)) {
		asked := slices.DeleteFunc(slices.Clone(peers), func(p peer) bool { return kind == "forwarded" && p.name == "NSD" })
		used := map[string][]float64{} // µs for each question, in each round
		for range *rounds {
			for _, p := range asked {
				used[p.name] = append(used[p.name], worlds[p.name].perQuestion(t, servers[p.name], p.dnsPort, files[kind]))
			}
		}
		for _, p := range asked {
			var ratios []float64
			for i, minato := range used["minato"] {
				ratios = append(ratios, minato/used[p.name][i])
			}
			t.Logf("%-18s %-18s %.1f µs (%.1f to %.1f); ratio of minato to it: %.2f", kind, p.name, median(used[p.name]),
				slices.Min(used[p.name]), slices.Max(used[p.name]), median(ratios))
		}
	}
	for _, p := range peers {
		t.Logf("%-18s %4.0f MB at the end", p.name, servers[p.name].rss())
		worlds[p.name].saveHeap(t, p.name)
	}
}

// questions are those of each kind, in the format of dnsperf.
func questions() map[string][]string {
	all := map[string][]string{}
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(dnsSize.services) {
		all["existing"] = append(all["existing"], domainName(i)+" A")
		all["search list"] = append(all["search list"],
			fmt.Sprintf("www.example%d.com.%s.svc.cluster.local A", i%1000, namespace))
		all["forwarded"] = append(all["forwarded"], fmt.Sprintf("www.example%d.com A", i%100))
	}
	return all
}

// perQuestion returns the processor time of a server for one question, in µs.
func (w *world) perQuestion(t *testing.T, r *running, port uint16, file string) float64 {
	t.Helper()
	ask := func(seconds int) (answered float64) {
		out := netnstest.Run(t, w.node, "taskset", "-c", "0", "dnsperf", "-s", nodeAddr, "-p", fmt.Sprint(port), "-d", file,
			"-l", fmt.Sprint(seconds), "-c", "8", "-q", "100")
		_, after, _ := strings.Cut(out, "Queries completed:")
		if _, err := fmt.Sscan(after, &answered); err != nil {
			t.Fatalf("dnsperf printed %s", out)
		}
		return answered
	}
	ask(1) // fills the caches
	before := r.cpu()
	n := ask(3)
	return float64((r.cpu() - before).Microseconds()) / n
}

// TestNewName prints how long it takes from the event of a new Service to the first answer with its address.
func TestNewName(t *testing.T) {
	needPrograms(t)
	for _, rate := range []int{0, 1000} { // of other changes
		for _, p := range append(dnsServers(), floor()) {
			if !p.wanted() || p.name == "CoreDNS, cached" { // it goes on answering from its cache
				continue
			}
			t.Run(fmt.Sprintf("%s, %d other changes a second", p.name, rate), func(t *testing.T) {
				w, api := newWorld(t), dnsSize.api()
				w.start(t, p, api)
				w.waitForName(t, p.dnsPort, dnsSize.last())
				stop := changeServices(t, api, rate)
				defer stop()
				var took []time.Duration
				for i := range *changes {
					created := dnsSize.services + i
					began := time.Now()
					api.Set(service(created))
					w.waitForName(t, p.dnsPort, created)
					took = append(took, time.Since(began))
					time.Sleep(5 * time.Millisecond)
				}
				t.Logf("p50 %s, p99 %s", short(median(took)), short(at(took, 0.99)))
			})
		}
	}
}

// changeServices gives other Services other addresses, all the time.
func changeServices(t *testing.T, api *fakeapi.Server, rate int) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; rate > 0 && ctx.Err() == nil; i++ {
			changed := service(2*dnsSize.services + i%dnsSize.services)
			changed.Name = name(i % (dnsSize.services / 2))
			api.Set(changed)
			time.Sleep(time.Second / time.Duration(rate))
		}
	}()
	return func() { cancel(); <-done }
}

func domainName(service int) string { return name(service) + "." + namespace + ".svc.cluster.local" }

// waitForName waits until the DNS server at the node's address knows a Service.
func (w *world) waitForName(t *testing.T, port uint16, service int) {
	t.Helper()
	conn, err := w.node.DialContext(t.Context(), "udp", net.JoinHostPort(nodeAddr, fmt.Sprint(port)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c := &dns.Conn{Conn: conn}
	for start := time.Now(); time.Since(start) < time.Minute; {
		answer, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(domainName(service)+".", dns.TypeA), c)
		if err == nil && len(answer.Answer) == 1 &&
			strings.HasSuffix(answer.Answer[0].String(), "\t"+serviceAddr(service).String()) {
			return
		}
		// A client that asks without a pause keeps a processor from the server. Go's own timers are too coarse.
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 50_000}, nil)
	}
	t.Fatalf("the DNS server does not know %s", domainName(service))
}

// serveUpstream answers all questions about other names.
func (w *world) serveUpstream(t *testing.T) {
	t.Helper()
	conn, err := w.node.ListenPacket(t.Context(), "udp", upstream)
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		rr, _ := dns.NewRR(q.Question[0].Name + " 3600 IN A 192.0.2.1")
		m.Answer = append(m.Answer, rr)
		_ = w.WriteMsg(m)
	})}
	go func() { _ = s.ActivateAndServe() }()
	t.Cleanup(func() { _ = s.Shutdown() })
}
