//go:build linux

package explain_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/text/layout"
	"minato/test/kit/poll"
)

const (
	pairs         = 1000 // of source and destination
	pairsPerWorld = 40
	namesPerWorld = 12
	workers       = 8
	silence       = 500 * time.Millisecond // after which nothing is thought to come
)

// TestExplainSaysWhatPacketsDo draws Services of all kinds and connections to them. MINATO_SEED repeats a run.
func TestExplainSaysWhatPacketsDo(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	if s := os.Getenv("MINATO_SEED"); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("MINATO_SEED=%d", seed)
	d := draw{rand.New(rand.NewPCG(seed, 0))}
	w := newWorld(t)
	var seen counts
	dir := t.TempDir()
	for i := range pairs / pairsPerWorld {
		yaml := d.objects(w, i)
		snapshot := w.take(yaml, d.silent())
		if disagreements := compareAll(w, snapshot, d.connections(w, snapshot), &seen); len(disagreements) > 0 {
			t.Errorf("world %d:\n%s\n%s", i, strings.Join(disagreements, "\n"), yaml)
		}
		for range namesPerWorld {
			c, name := d.client(w), d.name(snapshot)
			if err := w.compareName(snapshot, c, name, dir, &seen); err != nil {
				t.Errorf("world %d: %s from %s in namespace %s: %v\n%s", i, name, c.name, c.pod.Namespace, err, yaml)
			}
		}
	}
	t.Logf("%d names with an address, %d without", seen.named.Load(), seen.unknown.Load())
	t.Logf("%d delivered, %d of them to the backend kept by affinity, %d refused, %d dropped",
		seen.delivered.Load(), seen.pinned.Load(), seen.refused.Load(), seen.dropped.Load())
	if seen.delivered.Load() < pairs/4 || seen.pinned.Load() < pairs/50 || seen.refused.Load() < pairs/20 ||
		seen.dropped.Load() < pairs/20 ||
		seen.named.Load() < 50 || seen.unknown.Load() < 50 {
		t.Error("that is too little variety to show anything")
	}
}

type counts struct{ delivered, refused, dropped, pinned, named, unknown atomic.Int64 }

// connection is a question to explain, and to the kernel.
type connection struct {
	from    place
	network string
	to      netip.AddrPort
}

func (c connection) String() string {
	return fmt.Sprintf("%s %s from %s", c.network, c.to, c.from.name)
}

// compareAll returns what explain and packets do not agree on.
func compareAll(w *world, s *model.Snapshot, all []connection, seen *counts) []string {
	work := make(chan connection)
	var mu sync.Mutex
	var found []string
	var busy sync.WaitGroup
	for range workers {
		busy.Go(func() {
			for c := range work {
				if err := compare(w, s, c, seen); err != nil {
					mu.Lock()
					found = append(found, fmt.Sprintf("%s: %v", c, err))
					mu.Unlock()
				}
			}
		})
	}
	for _, c := range all {
		work <- c
	}
	close(work)
	busy.Wait()
	return found
}

func compare(w *world, s *model.Snapshot, c connection, seen *counts) error {
	r, err := w.explain(s, c)
	if err != nil {
		return err
	}
	switch r.Verdict {
	case explain.Delivered:
		seen.delivered.Add(1)
		err = c.delivered(w, s, r, seen)
	case explain.Refused:
		seen.refused.Add(1)
		err = c.ends(r)
	case explain.Dropped:
		seen.dropped.Add(1)
		err = c.ends(r)
	default:
		err = fmt.Errorf("an address is no name")
	}
	if err != nil {
		var text strings.Builder
		_ = printer.WriteResult(&text, r, layout.Layout{Verbose: true}) // into memory
		err = fmt.Errorf("%w\n%s", err, text.String())
	}
	return err
}

// explain answers as `minato explain` does, with what the nodes' kernels hold. What it says of them must be what
// was programmed: nobody else has touched them.
func (w *world) explain(s *model.Snapshot, c connection) (explain.Result, error) {
	r, err := trace.Explain(w.explained(s), explain.Query{To: c.to.String(), From: c.from.name, Protocol: c.network})
	if err == nil && len(r.KernelDifferences) > 0 {
		err = fmt.Errorf("the kernel differs: %v", r.KernelDifferences)
	}
	return r, err
}

// explained is what explain knows of the world.
func (w *world) explained(s *model.Snapshot) explain.World {
	return explain.World{Snapshot: s, Names: w.names.View(), Zone: zone, DNSService: dnsService, HasNodeLocalDNS: true,
		ServiceCIDRs: []netip.Prefix{serviceCIDR}, ResolveUpstream: w.resolve, Nodes: sight{w: w}, LANClient: sight{w: w}}
}

// sight shows explain the nodes and the LAN of a world.
type sight struct {
	explain.NopSource
	w *world
}

func (sight) NodeWithAddr(netip.Addr) (string, error) { return "node1", nil } // the LAN routes all Services to it
func (sight) CanReadSockets() (ofNodes, ofPods bool)  { return true, false }
func (s sight) Refuses(a netip.Addr) (bool, error) {
	return s.w.network.HostRejectsConnectionsTo(a), nil
}

func (s sight) IsListening(node string, at netip.AddrPort, p model.Protocol) (bool, error) {
	return s.w.network.HasListener(node, at, uint8(p))
}

func (s sight) EgressAddr(to netip.Addr) netip.Addr {
	a, err := s.w.network.EgressAddr(to)
	if err != nil {
		s.w.t.Error(err)
	}
	return a
}

func (s sight) KernelState(node string, f explain.Frontend, client netip.Addr) (explain.KernelState, error) {
	for _, n := range s.w.nodes {
		if n.name != "node/"+node {
			continue
		}
		a, pin, found, err := n.dataplane.LookupInKernel(nftables.Key{Scope: f.Scope,
			Addr: f.Addr.Addr(), Protocol: f.Protocol,
			Port: f.Addr.Port()}, client)
		return explain.KernelState{ObservedFrontend: nftables.ObservedFrontend{Found: found,
			Verdict: a.Verdict, Affinity: a.Affinity,
			Endpoints: a.Endpoints, Masquerade: a.Masquerade},
			Pin: explain.AffinityPin{Backend: pin.Endpoint, TTL: pin.TTL}}, err
	}
	return explain.KernelState{}, fmt.Errorf("no node %s", node)
}

// delivered asks until every backend of r has answered, and compares the client's address that it has seen. With
// session affinity the one that explain says the client is kept at must answer, and explain must say so of the one
// that has answered.
func (c connection) delivered(w *world, s *model.Snapshot, r explain.Result, seen *counts) error {
	want := map[string]string{}
	onward, onwardFails, failing := false, false, map[explain.Verdict]bool{}
	for _, b := range r.Backends {
		switch {
		case b.Verdict != explain.Delivered:
			failing[b.Verdict] = true
		case b.OnwardPath != "": // another Service chooses who answers
			onward, onwardFails = true, onwardFails || strings.Contains(b.OnwardPath, "will not answer")
		default:
			want[b.Addr.String()] = b.Source
		}
	}
	sticky := false
	if ns, name, ok := strings.Cut(r.Service, "/"); ok {
		sticky = s.Service(model.ServiceName{Namespace: ns, Name: name}).SessionAffinity > 0
	}
	got := map[string]bool{}
	within := poll.Timeout
	if failing[explain.Dropped] || onwardFails {
		within = silence
	}
	for asked, enough := 0, 3; asked < enough; asked++ {
		a, err := c.ask(within)
		if failing[ended(err)] || err != nil && onwardFails {
			continue
		}
		if err != nil {
			return fmt.Errorf("no answer: %w", err)
		}
		source, ok := want[a.server]
		if onward && (!ok || source != a.peer) { // the other Service may choose the same backend
			continue
		}
		if !ok || source != a.peer {
			return fmt.Errorf("%s answered and has seen %s", a.server, a.peer)
		}
		got[a.server] = true
		switch {
		case sticky && len(got) > 1:
			return fmt.Errorf("session affinity, but %v answered", got)
		case !sticky && asked == enough-1 && len(got) < len(want) && asked < 30*len(want): // e^-30 is never
			enough++
		}
	}
	if len(failing) > 0 || onward {
		return nil
	}
	if !sticky && len(got) < len(want) {
		return fmt.Errorf("only %v answered", got)
	}
	if sticky {
		return c.pinned(w, s, got, seen)
	}
	return nil
}

// pinned compares what explain says after a connection with who has answered it.
func (c connection) pinned(w *world, s *model.Snapshot, got map[string]bool, seen *counts) error {
	r, err := w.explain(s, c)
	switch {
	case err != nil:
		return err
	case r.AffinityPin == nil || !got[r.AffinityPin.Backend.String()]:
		return fmt.Errorf("%v answered, and then explain has the client kept at %v", got, r.AffinityPin)
	case len(r.Backends) != 1 || r.Backends[0].Addr != r.AffinityPin.Backend || r.AffinityPin.TTL <= 0 ||
		r.AffinityPin.TTL > 3*time.Hour:
		return fmt.Errorf("the client is kept at %v, and the backends are %v", r.AffinityPin, r.Backends)
	}
	seen.pinned.Add(1)
	return nil
}

// reply is who answered, and the client's address as it has seen it.
type reply struct{ server, peer string }

// ask opens one connection and reads the server's words (see netnstest.EchoServer).
func (c connection) ask(within time.Duration) (a reply, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	dialer := net.Dialer{}
	if c.from.bind {
		dialer.LocalAddr = &net.TCPAddr{IP: c.from.addr.AsSlice()}
		if c.network == "udp" {
			dialer.LocalAddr = &net.UDPAddr{IP: c.from.addr.AsSlice()}
		}
	}
	var conn net.Conn
	err = c.from.ns.Do(func() error {
		conn, err = dialer.DialContext(ctx, c.network, c.to.String())
		return err
	})
	if err != nil {
		return a, err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(within)); err != nil {
		return a, err
	}
	if c.network == "udp" {
		if _, err := conn.Write([]byte("who?")); err != nil {
			return a, err
		}
	}
	buf := make([]byte, 256)
	n, err := conn.Read(buf)
	if err != nil && !(errors.Is(err, io.EOF) && n > 0) {
		return a, err
	}
	server, peer, _ := strings.Cut(string(buf[:n]), " ")
	at, err := netip.ParseAddrPort(peer)
	return reply{server, at.Addr().String()}, err
}

// ended is the verdict of packets: what became of a connection.
func ended(err error) explain.Verdict {
	switch {
	case err == nil:
		return explain.Delivered
	case refused(err), unreachable(err), stopped(err):
		return explain.Refused
	}
	return explain.Dropped
}

func refused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }

// unreachable is what a route that says so gives, of the own machine or by an ICMP message.
func unreachable(err error) bool {
	return errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// stopped is what sendto says of a datagram that a rule of its own host refuses or drops: it does not say which.
func stopped(err error) bool { return errors.Is(err, syscall.EPERM) }
