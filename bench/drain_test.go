//go:build linux

package bench

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/apply/drainer"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dataplane/reset"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

const drainServices, drainFlows, drained = 10_000, 200_000, 1000

// busyNode has 10,000 Services of 25 endpoints each, and 200,000 flows. All Services have the same port, so the kernel
// can filter out no flow.
type busyNode struct {
	b       *testing.B
	ns      netns.NS
	applier *kernel.Applier
	drainer *drainer.Drainer
	last    *model.Snapshot
	changes int
}

func newBusyNode(b *testing.B) *busyNode {
	ns, pods := netnstest.NewNamespace(b, "node"), netnstest.NewNamespace(b, "pods")
	netnstest.AddVethPair(b, ns, "eth0", "172.30.0.11/24", pods, "eth0", "172.30.0.12/24")
	netnstest.Run(b, ns, "sh", "-ec", `ip route add default via 172.30.0.12
		sysctl -qw net.netfilter.nf_conntrack_tcp_timeout_syn_sent=600`)
	netnstest.Run(b, pods, "ip", "route", "add", "local", "10.244.2.0/24", "dev", "lo")
	l, err := pods.Listen(b.Context(), "tcp4", ":8080") // its backlog holds the connections
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { l.Close() })
	n := &busyNode{b: b, ns: ns, applier: open(b, ns), last: model.EmptySnapshot()}
	r := reset.New(reset.Config{Netns: ns, Dataplane: n.applier, ReportProblem: func(string) {}})
	n.drainer = drainer.New(drainer.Config{Tables: []drainer.ConnTable{r}, Paused: func() bool { return false },
		Log: slog.New(slog.DiscardHandler)})
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	running.Go(func() { n.applier.Run(b.Context()) })
	running.Go(func() { r.Run(b.Context()) })
	running.Go(func() { n.drainer.Run(b.Context()) })
	all := []*model.Service{primary(0)}
	for i := 1; i < drainServices; i++ {
		all = append(all, service(i, 25, netip.Addr{}))
	}
	n.apply(all...)
	if err := ns.Do(func() error { return openFlows(all[1:]) }); err != nil {
		b.Fatal(err)
	}
	b.Log("flows:", strings.TrimSpace(netnstest.Run(b, ns, "sysctl", "-n", "net.netfilter.nf_conntrack_count")))
	return n
}

// openFlows sends SYNs that no pod answers.
func openFlows(to []*model.Service) error {
	for i := range drainFlows {
		family, addr := netns.Sockaddr(to[i%len(to)].Frontends[0].Addr)
		fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}
		err = unix.Connect(fd, addr)
		unix.Close(fd)
		if !errors.Is(err, unix.EINPROGRESS) {
			return err
		}
	}
	return nil
}

// primary is Service 0 with a drain timeout of 0s, after its label has moved a number of times.
func primary(moves int) *model.Service {
	s := service(0, 1, netip.Addr{})
	s.DrainTimeout = new(time.Duration)
	s.Slices[0].Backends[0].Addr = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 244, 2, byte(1 + moves%200)}), 8080)
	return s
}

func (n *busyNode) apply(services ...*model.Service) {
	n.last = n.last.Edit(func(e *model.Editor) {
		e.SetComplete()
		for _, s := range services {
			e.SetService(s)
		}
	}).ForNode(node)
	ctx := n.b.Context()
	err := n.drainer.Withdraw(ctx, n.last)
	program(n.b, n.applier, n.last)
	err = errors.Join(err, n.drainer.Publish(ctx, n.last, func(model.ServiceName) bool { return false }))
	if err := errors.Join(err, n.applier.Reap(ctx, n.last)); err != nil {
		n.b.Fatal(err)
	}
}

// changeOthers adds an endpoint to another Service every 10 ms for two seconds, and reports how long that takes.
func (n *busyNode) changeOthers(when string) {
	var took []time.Duration
	for range 200 {
		n.changes++
		start := time.Now()
		n.apply(service(n.changes, 26, netip.Addr{}))
		took = append(took, time.Since(start))
		time.Sleep(10 * time.Millisecond)
	}
	slices.Sort(took)
	n.b.ReportMetric(took[len(took)/2].Seconds()*1000, "ms-median-change-"+when)
	n.b.ReportMetric(took[len(took)-1].Seconds()*1000, "ms-longest-change-"+when)
}

// BenchmarkDrainEvent moves a label under 1,000 idle connections, while other Services change. Run it with 1x.
func BenchmarkDrainEvent(b *testing.B) {
	n := newBusyNode(b)
	var clients []net.Conn
	for range drained {
		c, err := n.ns.DialContext(b.Context(), "tcp", primary(0).Frontends[0].Addr.String())
		if err != nil {
			b.Fatal(err)
		}
		defer c.Close()
		clients = append(clients, c)
	}
	n.changeOthers("before")
	start, took := time.Now(), make(chan time.Duration)
	n.apply(primary(1))
	go func() {
		for _, c := range clients {
			c.SetReadDeadline(start.Add(10 * time.Second))
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
				b.Errorf("%v, want a reset", err)
				break
			}
		}
		took <- time.Since(start)
	}()
	n.changeOthers("meanwhile")
	b.ReportMetric((<-took).Seconds(), "s-until-all-reset")
}

// BenchmarkDrainBesideFlapping moves a label five times, while another namespace moves its own once a second. Run it
// with 1x.
func BenchmarkDrainBesideFlapping(b *testing.B) {
	n := newBusyNode(b)
	flaps := 0
	flap := func(seconds int) {
		for range seconds {
			flaps++
			other := service(1, 1, netip.Addr{})
			other.Name.Namespace, other.DrainTimeout, other.Slices = "other", new(time.Duration), primary(flaps).Slices
			n.apply(other)
			time.Sleep(time.Second)
		}
	}
	n.last = n.last.Edit(func(e *model.Editor) { e.DeleteService(service(1, 1, netip.Addr{}).Name) })
	n.apply()

	var longest time.Duration
	for moves := range 5 {
		flap(15)
		c, err := n.ns.DialContext(b.Context(), "tcp", primary(0).Frontends[0].Addr.String())
		if err != nil {
			b.Fatal(err)
		}
		start := time.Now()
		n.apply(primary(moves + 1))
		c.SetReadDeadline(start.Add(time.Minute))
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			b.Fatalf("%v, want a reset", err)
		}
		longest = max(longest, time.Since(start))
		c.Close()
	}
	b.ReportMetric(longest.Seconds(), "s-longest-failover")
}

// BenchmarkDrainFlapping moves a label five times a second. It measures a minute, after the first burst is used up.
func BenchmarkDrainFlapping(b *testing.B) {
	n := newBusyNode(b)
	flap := func(times int) {
		for i := range times {
			n.apply(primary(i))
			time.Sleep(200 * time.Millisecond)
		}
	}
	flap(25)
	start, used := time.Now(), cpu()
	flap(300)
	b.ReportMetric(100*float64(cpu()-used)/float64(time.Since(start)), "%-of-a-core")
}
