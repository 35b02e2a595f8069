//go:build linux

package kernel_test

import (
	"bytes"
	"context"
	"errors"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/assign"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

func TestConnectionsGoToEveryEndpointOfTheirFrontend(t *testing.T) {
	k := nfnltest.New()
	apply(t, open(t, k), snapshot(web("web", 1, "10.244.1.5", "10.244.2.6")))
	both := "dnat [10.244.1.5:8080 10.244.2.6:8080] masquerade="
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.TCP), both+"false")
	expect(t, k, key(model.Outside, "10.96.0.1:80", model.TCP), both+"true")
	expect(t, k, key(model.Inside, "172.30.0.11:30001", model.TCP), both+"true")
	expect(t, k, key(model.Outside, "172.30.0.11:30001", model.TCP), both+"true")
}

func TestTheRestOfTheServiceRange(t *testing.T) {
	k := nfnltest.New()
	a := open(t, k)
	dns := web("kube-dns", 10, "10.244.1.9")
	apply(t, a, snapshot(web("web", 1, "10.244.1.5"), web("none", 2), dns))
	expect(t, k, key(model.Inside, "10.96.0.2:80", model.TCP), "reset [] masquerade=false")
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.UDP), "unreachable [] masquerade=false")
	expect(t, k, key(model.Inside, "10.96.0.1:81", model.TCP), "reset [] masquerade=false")
	expect(t, k, key(model.Inside, "10.96.0.99:80", model.TCP), "drop [] masquerade=false")
	expect(t, k, key(model.Inside, "192.0.2.1:80", model.TCP), "accept [] masquerade=false")
	a.SetExcluded(dns.Name)
	apply(t, a, snapshot(web("web", 1, "10.244.1.5"), web("none", 2), dns))
	expect(t, k, key(model.Inside, "10.96.0.10:80", model.TCP), "accept [] masquerade=false")
	a.SetExcluded()
	apply(t, a, snapshot(web("web", 1, "10.244.1.5"), web("none", 2), dns))
	expect(t, k, key(model.Inside, "10.96.0.10:80", model.TCP), "dnat [10.244.1.9:8080] masquerade=false")
}

func TestEndpointThatReachesItselfIsMasqueraded(t *testing.T) {
	k := nfnltest.New()
	apply(t, open(t, k), snapshot(web("web", 1, "10.244.1.5", "10.244.2.6")))
	for to, want := range map[string]string{"10.244.1.5:8080": "snat", "10.244.1.6:8080": "accept"} {
		ep := netip.MustParseAddrPort(to)
		r := k.Run(nfnl.IPv4, kernel.DefaultTable, "postrouting",
			nfnltest.Packet{Src: netip.AddrPortFrom(ep.Addr(), 40000), Dst: ep,
				Protocol: uint8(model.TCP), OriginalDst: netip.MustParseAddrPort("10.96.0.1:80")})
		if r.Action != want {
			t.Errorf("%s to itself: %s, want %s", ep.Addr(), r.Action, want)
		}
	}
}

// counting counts the batches that contain changes.
type counting struct {
	*nfnltest.Kernel
	commits int
}

func (c *counting) Commit(b *nfnl.Batch) error { c.commits++; return c.Kernel.Commit(b) }

func TestRestartChangesNothing(t *testing.T) {
	k := &counting{Kernel: nfnltest.New()}
	s := snapshot(web("web", 1, "10.244.1.5", "10.244.2.6"), web("none", 2))
	start := func() {
		t.Helper()
		a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
		if err != nil {
			t.Fatal(err)
		}
		apply(t, a, s)
	}
	start()
	k.commits = 0
	start()
	if k.commits > 0 {
		t.Errorf("%d commits", k.commits)
	}
}

// refusing refuses every batch that contains certain bytes.
type refusing struct {
	*nfnltest.Kernel
	bytes []byte
}

func (r *refusing) Commit(b *nfnl.Batch) error {
	for m := range b.Messages() {
		if r.bytes != nil && bytes.Contains(m.Body, r.bytes) {
			return &nfnl.Error{Errno: unix.EINVAL, Message: "on purpose"}
		}
	}
	return r.Kernel.Commit(b)
}

func TestOneRefusedServiceDoesNotHoldUpTheOthers(t *testing.T) {
	k := &refusing{Kernel: nfnltest.New()}
	a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
	if err != nil {
		t.Fatal(err)
	}
	broken := web("broken", 3, "10.244.1.5")
	apply(t, a, snapshot(broken))
	s := snapshot(web("a", 1, "10.244.1.2"), web("b", 2, "10.244.1.3"), web("broken", 3, "10.244.1.66"),
		web("c", 4, "10.244.1.4"))
	k.bytes = []byte{10, 244, 1, 66}
	for range 2 {
		failed, err := a.Program(context.Background(), s)
		if err != nil || len(failed) != 1 || !errors.Is(failed[broken.Name], unix.EINVAL) {
			t.Fatalf("failed %v, err %v", failed, err)
		}
	}
	for _, c := range [][2]string{{"10.96.0.1:80", "10.244.1.2"}, {"10.96.0.2:80", "10.244.1.3"},
		{"10.96.0.4:80", "10.244.1.4"}, {"10.96.0.3:80", "10.244.1.5"}} {
		expect(t, k.Kernel, key(model.Inside, c[0], model.TCP), "dnat ["+c[1]+":8080] masquerade=false")
	}
	k.bytes = nil
	apply(t, a, s)
	expect(t, k.Kernel, key(model.Inside, "10.96.0.3:80", model.TCP), "dnat [10.244.1.66:8080] masquerade=false")
}

// TestClientsThatAreExcludedStayOutWhenTheirExclusionCannotBeProgrammed applies a change that narrows the source ranges
// of a load balancer address, and that the kernel or the limits of its tables refuse.
func TestClientsThatAreExcludedStayOutWhenTheirExclusionCannotBeProgrammed(t *testing.T) {
	balanced := func(endpoint string, ranges ...string) *model.Service {
		s := web("web", 1, endpoint)
		s.Frontends = append(s.Frontends, model.Frontend{Addr: netip.MustParseAddrPort("172.30.0.200:80"),
			Protocol: model.TCP,
			Kind:     model.LoadBalancer, PortName: "http"})
		for _, r := range ranges {
			s.SourceRanges = append(s.SourceRanges, netip.MustParsePrefix(r))
		}
		return s
	}
	renamed := func(s *model.Service) *model.Service { // gives it a port name that is too long for the tables
		for i := range s.Frontends {
			s.Frontends[i].PortName = strings.Repeat("p", nfnl.MaxCommentLen)
		}
		return s
	}
	address, clusterIP := key(model.Outside, "172.30.0.200:80", model.TCP), key(model.Inside, "10.96.0.1:80", model.TCP)
	for _, c := range []struct {
		name          string
		before, after *model.Service
		refused       []byte
		closed        bool
	}{
		{"the kernel refuses a narrower range", balanced("10.244.1.5", "192.0.0.0/8"),
			balanced("10.244.1.5", "192.0.77.0/24"), []byte{192, 0, 77, 0}, true},
		{"the kernel refuses the first range", balanced("10.244.1.5"), balanced("10.244.1.5", "192.0.77.0/24"),
			[]byte{192, 0, 77, 0}, true},
		{"the kernel refuses another endpoint", balanced("10.244.1.5", "192.0.0.0/8"),
			balanced("10.244.1.66", "192.0.77.0/24"), []byte{10, 244, 1, 66}, true},
		{"the tables have no room", balanced("10.244.1.5", "192.0.0.0/8"), renamed(balanced("10.244.1.5", "192.0.77.0/24")),
			nil, true},
		{"nobody is excluded", balanced("10.244.1.5", "192.0.2.0/24"), balanced("10.244.1.66", "192.0.0.0/8"),
			[]byte{10, 244, 1, 66}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := &refusing{Kernel: nfnltest.New()}
			a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
			if err != nil {
				t.Fatal(err)
			}
			apply(t, a, snapshot(c.before))
			const served = "dnat [10.244.1.5:8080] masquerade="
			expect(t, k.Kernel, address, served+"true")
			k.bytes = c.refused
			for range 2 { // the second attempt finds the address closed, and reports the same
				failed, err := a.Program(context.Background(), snapshot(c.after))
				if err != nil || len(failed) != 1 {
					t.Fatalf("failed %v, err %v", failed, err)
				}
				var exposed *kernel.SourceRangeError
				if errors.As(failed[c.after.Name], &exposed) != c.closed {
					t.Errorf("the error is %v", failed[c.after.Name])
				}
				expect(t, k.Kernel, address, map[bool]string{true: "drop [] masquerade=false", false: served + "true"}[c.closed])
				expect(t, k.Kernel, clusterIP, served+"false")
			}
			k.bytes = nil
			apply(t, a, snapshot(c.before))
			expect(t, k.Kernel, address, served+"true")
		})
	}
}

func TestAServiceThatStaysOpenInOneIPFamilyIsNotReportedAsClosed(t *testing.T) {
	addrs := []netip.AddrPort{netip.MustParseAddrPort("172.30.0.200:80"), netip.MustParseAddrPort("[fd00:30::200]:80")}
	open, restricted := web("web", 1, "10.244.1.5"), web("web", 1, "10.244.1.5")
	for _, addr := range addrs {
		frontend := model.Frontend{Addr: addr, Protocol: model.TCP, Kind: model.LoadBalancer, PortName: "http"}
		open.Frontends = append(open.Frontends, frontend)
		restricted.Frontends = append(restricted.Frontends, frontend)
	}
	restricted.SourceRanges = []netip.Prefix{netip.MustParsePrefix("192.0.77.0/24"), netip.MustParsePrefix("fd00:77::/64")}

	for _, refused := range addrs {
		k := &refusing{Kernel: nfnltest.New()}
		a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
		if err != nil {
			t.Fatal(err)
		}
		apply(t, a, snapshot(open))

		k.bytes = refused.Addr().AsSlice()
		failed, err := a.Program(t.Context(), snapshot(restricted))
		exposed, ok := errors.AsType[*kernel.SourceRangeError](failed[open.Name])
		if err != nil || !ok || exposed.FailClosedErr == nil {
			t.Errorf("%s cannot be changed, and the errors are %v and %v", refused, err, failed)
		}
	}
}

func TestAServiceWhoseNamesAreTooLongDoesNotHoldUpTheOthers(t *testing.T) {
	k := nfnltest.New()
	a := open(t, k)
	long := web("long", 2, "10.244.1.3")
	port := strings.Repeat("p", nfnl.MaxCommentLen)
	for i := range long.Frontends {
		long.Frontends[i].PortName = port
	}
	long.Slices[0].Backends[0].PortName = port
	failed, err := a.Program(context.Background(), snapshot(web("a", 1, "10.244.1.2"), long, web("z", 3, "10.244.1.4")))
	var large *assign.TooLargeError
	if err != nil || len(failed) != 1 || !errors.As(failed[long.Name], &large) {
		t.Fatalf("failed %v, err %v", failed, err)
	}
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.TCP), "dnat [10.244.1.2:8080] masquerade=false")
	expect(t, k, key(model.Inside, "10.96.0.3:80", model.TCP), "dnat [10.244.1.4:8080] masquerade=false")
}

// A slot number that no pool can have comes from another program. However large it is, no memory of that size is
// allocated.
func TestASlotOfAnyNumberThatSomebodyAddsIsDeleted(t *testing.T) {
	k := nfnltest.New()
	a := open(t, k)
	s := snapshot(web("a", 1, "10.244.1.2"))
	apply(t, a, s)
	before := k.Dump()
	b := nfnl.NewBatch()
	b.AddElements(nfnl.IPv4, kernel.DefaultTable, "slot", nfnl.Element{
		Key:  append(nfnl.NativeU32(1), nfnl.NativeU32(math.MaxUint32)...),
		Data: append(nfnl.NativeU32(0), nfnl.NativeU32(1)...)})
	if err := k.Commit(b); err != nil {
		t.Fatal(err)
	}
	apply(t, open(t, k), s)
	if d := cmp.Diff(before, k.Dump()); d != "" {
		t.Error(d)
	}
}

func TestFrontendOfTwoServicesStaysWithTheFirst(t *testing.T) {
	k := nfnltest.New()
	a := open(t, k)
	apply(t, a, snapshot(web("first", 1, "10.244.1.2")))
	both := snapshot(web("first", 1, "10.244.1.2"), web("second", 1, "10.244.1.3"))
	failed, err := a.Program(context.Background(), both)
	var conflict *assign.ConflictError
	if err != nil || len(failed) != 1 || !errors.As(failed[model.ServiceName{Namespace: "default", Name: "second"}],
		&conflict) {
		t.Fatalf("failed %v, err %v", failed, err)
	}
	if conflict.Owner.Name != "first" {
		t.Errorf("won by %s", conflict.Owner)
	}
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.TCP), "dnat [10.244.1.2:8080] masquerade=false")
	apply(t, a, snapshot(web("second", 1, "10.244.1.3")))
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.TCP), "dnat [10.244.1.3:8080] masquerade=false")
}

func TestNothingIsDeletedBeforeTheSnapshotIsComplete(t *testing.T) {
	k := nfnltest.New()
	apply(t, open(t, k), snapshot(web("old", 1, "10.244.1.2")))
	a := open(t, k)
	incomplete := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetService(web("new", 2, "10.244.1.3"))
	}).ForNode(theNode)
	apply(t, a, incomplete)
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.TCP), "dnat [10.244.1.2:8080] masquerade=false")
	expect(t, k, key(model.Inside, "10.96.0.2:80", model.TCP), "dnat [10.244.1.3:8080] masquerade=false")
	apply(t, a, edited(incomplete).ForNode(theNode))
	expect(t, k, key(model.Inside, "10.96.0.1:80", model.TCP), "drop [] masquerade=false")
}

func TestAffinityNeverLeavesTheService(t *testing.T) {
	k := nfnltest.New()
	a := open(t, k)
	sticky := func(name string, id int, endpoints ...string) *model.Service {
		s := web(name, id, endpoints...)
		s.SessionAffinity = time.Hour
		return s
	}
	ask := func(random uint32) netip.Addr {
		t.Helper()
		to := key(model.Inside, "10.96.0.1:80", model.TCP)
		r := k.Run(nfnl.IPv4, kernel.DefaultTable, "prerouting",
			nfnltest.Packet{Src: client(to), Dst: netip.AddrPortFrom(to.Addr, to.Port),
				Protocol: uint8(model.TCP), Random: func(uint32) uint32 { return random }, UpdateSets: true})
		if r.Action != "dnat" {
			t.Fatalf("got %+v", r)
		}
		return r.To.Addr()
	}
	apply(t, a, snapshot(sticky("web", 1, "10.244.1.2", "10.244.1.3", "10.244.1.4")))
	first := ask(1)
	if again := ask(2); again != first {
		t.Errorf("%s, then %s", first, again)
	}
	left := slices.DeleteFunc([]string{"10.244.1.2", "10.244.1.3", "10.244.1.4"},
		func(e string) bool { return e == first.String() })
	apply(t, a, snapshot(sticky("web", 1, left...), sticky("other", 2, "10.244.2.9")))
	a = open(t, k) // new ids start after those that are remembered for clients
	apply(t, a, snapshot(sticky("web", 1, left...), sticky("other", 2, "10.244.2.9", "10.244.2.8")))
	second := ask(1)
	if !slices.Contains(left, second.String()) || ask(0) != second {
		t.Errorf("goes to %s, then %s; the Service has %v", second, ask(0), left)
	}
}

// askingKernel sends a packet to a Service after each commit.
type askingKernel struct {
	*nfnltest.Kernel
	to      nftables.Key
	actions []string
}

func (k *askingKernel) Commit(b *nfnl.Batch) error {
	err := k.Kernel.Commit(b)
	r := k.Run(nfnl.IPv4, kernel.DefaultTable, "prerouting", nfnltest.Packet{Src: client(k.to),
		Dst: netip.AddrPortFrom(k.to.Addr, k.to.Port), Protocol: uint8(model.TCP)})
	k.actions = append(k.actions, r.Action)
	return err
}

// When minato-agent starts, kube-proxy may still serve the Services.
func TestANewTableRefusesNothingBeforeItHasAllServices(t *testing.T) {
	for name, interrupt := range map[string]func(*askingKernel){
		"at the first attempt": func(*askingKernel) {},
		"after a lost answer": func(k *askingKernel) {
			commits := 0
			k.NextFault = func() nfnltest.Fault {
				if commits++; commits == 5 { // the first one with elements of the Service
					return nfnltest.FaultRequestLost
				}
				return nfnltest.FaultNone
			}
		},
		"after a restart": func(k *askingKernel) {
			if _, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs}); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := &askingKernel{Kernel: nfnltest.New(), to: key(model.Inside, "10.96.0.1:80", model.TCP)}
			interrupt(k)
			a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
			if err != nil {
				t.Fatal(err)
			}
			apply(t, a, model.EmptySnapshot().ForNode(theNode))
			apply(t, a, snapshot(web("web", 1, "10.244.1.5")))
			if i := slices.Index(k.actions, "dnat"); i < 0 || slices.ContainsFunc(k.actions[:i],
				func(action string) bool { return action != "accept" }) {
				t.Errorf("after each commit, a connection to the Service meets %q", k.actions)
			}
			expect(t, k.Kernel, key(model.Inside, "10.96.0.9:80", model.TCP), "drop [] masquerade=false")
		})
	}
}

func TestServicesArePendingUntilTheKernelHasThem(t *testing.T) {
	k := nfnltest.New()
	a, err := kernel.Open(kernel.Config{Kernel: k})
	if err != nil {
		t.Fatal(err)
	}
	s := snapshot(web("a", 1, "10.244.1.5"), web("b", 2, "10.244.1.6"))
	pending := func() (n float64) {
		t.Helper()
		metrics := prometheus.NewPedanticRegistry()
		metrics.MustRegister(a)
		families, err := metrics.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			if f.GetName() == "kubeproxy_sync_proxy_rules_service_changes_pending" {
				n = f.Metric[0].GetGauge().GetValue()
			}
		}
		return n
	}
	commits := 0
	k.NextFault = func() nfnltest.Fault {
		if commits++; commits > 2 { // the first two write the node's addresses
			return nfnltest.FaultRequestLost
		}
		return nfnltest.FaultNone
	}
	if _, err := a.Program(t.Context(), s); err == nil || pending() != 2 {
		t.Errorf("%g Services are pending after error %v, want 2", pending(), err)
	}
	k.NextFault = nil
	if apply(t, a, s); pending() != 0 {
		t.Errorf("%g Services are pending in the end", pending())
	}
}

// leaving records the chains that have rules after each commit.
type leaving struct {
	*nfnltest.Kernel
	chains [][]string
}

func (l *leaving) Commit(b *nfnl.Batch) error {
	err := l.Kernel.Commit(b)
	var filled []string
	for _, chain := range []string{"prerouting", "output", "postrouting"} {
		if rules, _ := l.Rules(nfnl.IPv4, "minato", chain); len(rules) > 0 {
			filled = append(filled, chain)
		}
	}
	l.chains = append(l.chains, filled)
	return err
}

func TestConnectionsAreMasqueradedUntilNoneIsTranslated(t *testing.T) {
	k := &leaving{Kernel: nfnltest.New()}
	a, err := kernel.Open(kernel.Config{Kernel: k, IPv4Only: true})
	if err != nil {
		t.Fatal(err)
	}
	apply(t, a, snapshot(web("a", 1, "10.244.2.3")))
	k.chains = nil
	if err := a.Remove(t.Context()); err != nil {
		t.Fatal(err)
	}
	if want := [][]string{{"postrouting"}, nil}; !cmp.Equal(k.chains, want) {
		t.Errorf("chains with rules after each commit: %q, want %q", k.chains, want)
	}
}

// The scope of clients outside is a catch-all element, which old kernels lose if it is flushed and added at once.
func TestClientsOutsideAreServedAfterTheNodeHasChanged(t *testing.T) {
	k := nfnltest.New()
	a := open(t, k)
	s := snapshot(web("web", 1, "10.244.1.5"))
	apply(t, a, s)
	changed := node1()
	changed.Addrs = append(changed.Addrs, netip.MustParseAddr("192.0.2.77"))
	apply(t, a, s.ForNode(changed))
	expect(t, k, key(model.Outside, "10.96.0.1:80", model.TCP), "dnat [10.244.1.5:8080] masquerade=true")
}
