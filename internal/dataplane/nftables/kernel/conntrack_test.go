//go:build linux

package kernel_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

// flows is a conntrack table in memory. It counts how often it is listed.
type flows struct {
	mu    sync.Mutex
	flows []nfnl.Flow
	lists int
	fails bool
}

func (f *flows) Flows(Family nfnl.Family, protocol uint8, yield func(nfnl.Flow)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lists++
	for _, x := range f.flows {
		if x.Family == Family && x.Protocol == protocol {
			yield(x)
		}
	}
	if f.fails {
		return errors.New("injected fault")
	}
	return nil
}

func (f *flows) FlowOfReply(protocol uint8, from, to netip.AddrPort) (nfnl.Flow, error) {
	return nfnltest.FlowOfReply(f.left(), protocol, from, to)
}

func (f *flows) DeleteFlow(x nfnl.Flow) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range f.flows {
		if f.flows[i] == x {
			f.flows = append(f.flows[:i:i], f.flows[i+1:]...)
			return nil
		}
	}
	panic("there is no such flow")
}

// of changes all ports of a Service to another protocol.
func of(p model.Protocol, s *model.Service) *model.Service {
	for i := range s.Frontends {
		s.Frontends[i].Protocol = p
	}
	for _, sl := range s.Slices {
		for i := range sl.Backends {
			sl.Backends[i].Protocol = p
		}
	}
	return s
}

// terminating changes all endpoints of a Service to terminating ones that still serve.
func terminating(s *model.Service) *model.Service {
	for _, sl := range s.Slices {
		for i := range sl.Backends {
			sl.Backends[i].Ready, sl.Backends[i].Terminating = false, true
		}
	}
	return s
}

// left returns the flows that were not deleted.
func (f *flows) left() []nfnl.Flow {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.flows)
}

// TestWhatADeadNodeDidNotAnswerIsForgotten removes a TCP endpoint that was not terminating, or the heartbeats of its
// node.
func TestWhatADeadNodeDidNotAnswerIsForgotten(t *testing.T) {
	flow := func(port uint16, to, state string) nfnl.Flow {
		return nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.TCP),
			Src: netip.AddrPortFrom(netip.MustParseAddr("10.244.1.9"), port),
			Dst: netip.MustParseAddrPort("10.96.0.1:80"), ReplySrc: netip.MustParseAddrPort(to + ":8080"), State: state}
	}
	open, waits := flow(1, "10.244.2.3", "established"), flow(2, "10.244.2.3", nfnl.StateSYNSent)
	others, elsewhere := flow(3, "10.244.1.4", nfnl.StateSYNSent), flow(4, "10.244.2.3", nfnl.StateSYNSent)
	elsewhere.Dst = netip.MustParseAddrPort("10.96.0.2:80")
	both := snapshot(web("a", 1, "10.244.2.3", "10.244.1.4"))
	for name, one := range map[string]*model.Snapshot{
		"endpoint":   edited(both, web("a", 1, "10.244.1.4")).ForNode(theNode),
		"heartbeats": both.WithDeadNodes([]string{"node2"}, model.EmptySnapshot()),
	} {
		t.Run(name, func(t *testing.T) {
			ct := &flows{flows: []nfnl.Flow{open, waits, others, elsewhere}}
			synctest.Test(t, func(t *testing.T) {
				a := startWith(t, ct, both)
				apply(t, a, one)
				synctest.Sleep(time.Second)
				if want := []nfnl.Flow{open, others, elsewhere}; !slices.Equal(ct.flows, want) || ct.lists != 1 {
					t.Errorf("after a second, left are %v, want %v; listed %d times", ct.flows, want, ct.lists)
				}
			})
		})
	}
}

func TestOnlyFlowsThatAreOverEndWithATerminatingEndpoint(t *testing.T) {
	flow := func(to, state string, left time.Duration, unacknowledged bool) nfnl.Flow {
		return nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.TCP), Dst: netip.MustParseAddrPort("10.96.0.1:80"),
			ReplySrc: netip.MustParseAddrPort(to + ":8080"), State: state, TTL: left, HasUnackedData: unacknowledged}
	}
	kept := []nfnl.Flow{ // the pod may still run, if only its labels have changed
		flow("10.244.2.3", nfnl.StateEstablished, 23*time.Hour, false),   // idle
		flow("10.244.2.3", nfnl.StateEstablished, 4*time.Minute, false),  // the window is closed
		flow("10.244.2.3", nfnl.StateEstablished, 299*time.Second, true), // data is on its way
		flow("10.244.2.3", "fin wait", time.Minute, true),                // one end still sends
		flow("10.244.1.4", nfnl.StateEstablished, 4*time.Minute, true)}
	all := append(slices.Clone(kept), flow("10.244.2.3", nfnl.StateEstablished, 4*time.Minute, true))
	ready := snapshot(web("a", 1, "10.244.2.3", "10.244.1.4"))
	draining := snapshot(terminating(web("a", 1, "10.244.2.3", "10.244.1.4")))
	removed := edited(draining, web("a", 1, "10.244.1.4")).ForNode(theNode)
	for name, c := range map[string]struct {
		steps []*model.Snapshot
		want  []nfnl.Flow
	}{
		"it has terminated":      {[]*model.Snapshot{draining, removed}, kept},
		"it was not terminating": {[]*model.Snapshot{ready, edited(ready, web("a", 1, "10.244.1.4")).ForNode(theNode)}, all},
		"its node is silent": {[]*model.Snapshot{draining,
			draining.WithDeadNodes([]string{"node2"}, model.EmptySnapshot())}, all},
		"another pod has its address": {
			[]*model.Snapshot{draining, removed, edited(removed, web("b", 2, "10.244.2.3")).ForNode(theNode)}, all},
	} {
		t.Run(name, func(t *testing.T) {
			ct := &flows{flows: slices.Clone(all)}
			synctest.Test(t, func(t *testing.T) {
				a := startWith(t, ct, c.steps[0])
				for _, next := range c.steps[1:] {
					apply(t, a, next)
				}
				synctest.Sleep(2 * time.Second)
				if !slices.Equal(ct.flows, c.want) {
					t.Errorf("left are %v, want %v", ct.flows, c.want)
				}
			})
		})
	}
}

// TestFlowsToAnEndpointThatIsBackStay removes an endpoint and adds it again while changes are still being collected.
func TestFlowsToAnEndpointThatIsBackStay(t *testing.T) {
	waits := nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.TCP), Src: netip.MustParseAddrPort("10.244.1.9:1"),
		Dst: netip.MustParseAddrPort("10.96.0.1:80"), ReplySrc: netip.MustParseAddrPort("10.244.2.3:8080"),
		State: nfnl.StateSYNSent}
	ct := &flows{flows: []nfnl.Flow{waits}}
	both := snapshot(web("a", 1, "10.244.2.3", "10.244.1.4"))
	one := edited(both, web("a", 1, "10.244.1.4")).ForNode(theNode)
	again := edited(one, web("a", 1, "10.244.2.3", "10.244.1.4")).ForNode(theNode)
	synctest.Test(t, func(t *testing.T) {
		a := start(t, ct)
		apply(t, a, both)
		apply(t, a, one)
		apply(t, a, again)
		synctest.Sleep(time.Second)
		if len(ct.flows) != 1 {
			t.Error("the flow is gone")
		}
		apply(t, a, one)
		synctest.Sleep(2 * time.Second)
		if len(ct.flows) != 0 {
			t.Error("the flow stays though its endpoint is gone for good")
		}
	})
}

// TestFlowsOfTCPAreListedOnceASecondAtMost removes endpoints all the time, as a rollout or a flapping probe does.
func TestFlowsOfTCPAreListedOnceASecondAtMost(t *testing.T) {
	one := func() *model.Service { return web("a", 1, "10.244.1.4") }
	two := func(i int) *model.Service { return web("a", 1, fmt.Sprint("10.244.2.", 1+i%250), "10.244.1.4") }
	for name, changes := range map[string]func(int) []*model.Service{
		"one comes and goes":  func(int) []*model.Service { return []*model.Service{two(0), one()} },
		"ready ones go":       func(i int) []*model.Service { return []*model.Service{two(i)} },
		"terminating ones go": func(i int) []*model.Service { return []*model.Service{terminating(two(i))} },
	} {
		ct, now := &flows{}, snapshot(one())
		synctest.Test(t, func(t *testing.T) {
			a := startWith(t, ct, now)
			for i := range 500 { // 10 s
				for _, service := range changes(i) {
					now = edited(now, service).ForNode(theNode)
					apply(t, a, now)
				}
				synctest.Sleep(20 * time.Millisecond)
			}
			synctest.Wait()
			if ct.lists < 9 || ct.lists > 11 {
				t.Errorf("%s: listed %d times in 10 s", name, ct.lists)
			}
		})
	}
}

func TestConnectionsFromBeforeTheRulesAreForgotten(t *testing.T) {
	flow := func(to, translated, state string) nfnl.Flow {
		return nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.TCP), Dst: netip.MustParseAddrPort(to),
			ReplySrc: netip.MustParseAddrPort(cmp.Or(translated, to)), State: state}
	}
	pickedUp := func(to, translated string) nfnl.Flow {
		midstream := flow(to, translated, nfnl.StateEstablished)
		midstream.IsUnreplied = true
		return midstream
	}
	kept := []nfnl.Flow{flow("10.96.0.1:80", "10.244.2.3:8080", nfnl.StateSYNSent),
		flow("10.96.0.1:80", "", "established"),
		pickedUp("10.96.0.1:80", "10.244.2.3:8080"), pickedUp("192.0.2.1:80", ""),
		flow("192.0.2.1:80", "", nfnl.StateSYNSent), flow("192.0.2.1:30001", "", nfnl.StateSYNSent)}
	deleted := []nfnl.Flow{flow("10.96.0.1:80", "", nfnl.StateSYNSent), pickedUp("10.96.0.1:80", "")}
	ct := &flows{flows: slices.Concat(kept, deleted)}
	synctest.Test(t, func(t *testing.T) {
		s := snapshot(web("a", 1, "10.244.2.3"))
		a := startWith(t, ct, s)
		apply(t, a, edited(s, web("b", 2, "10.244.2.3")).ForNode(theNode))
		synctest.Sleep(time.Second)
		if !slices.Equal(ct.flows, kept) || ct.lists != 0 {
			t.Errorf("left are %v, want %v; a later change has listed them %d times", ct.flows, kept, ct.lists)
		}
	})
}

// The process ends right after the replacement, as when its start fails.
func TestFlowsThatAReplacementLedAstrayAreForgotten(t *testing.T) {
	const client, node, endpoint = "192.0.2.7:40000", "172.30.0.11:50000", "10.244.2.3:8080"
	const clusterIP, nodePort, pod = "10.96.0.1:80", "172.30.0.11:30001", "10.244.2.3:40000"
	for _, c := range []struct {
		name, from, to, translated, seenFrom, state string
		kept                                        bool
	}{
		{"not translated", client, clusterIP, clusterIP, client, nfnl.StateSYNSent, false},
		{"not translated, on its way out", client, clusterIP, clusterIP, node, nfnl.StateSYNSent, false},
		{"not masqueraded", client, nodePort, endpoint, client, nfnl.StateSYNSent, false},
		{"not masqueraded to itself", pod, clusterIP, endpoint, pod, nfnl.StateSYNSent, false},
		{"answered all the same", client, nodePort, endpoint, client, nfnl.StateEstablished, true},
		{"masqueraded", client, nodePort, endpoint, node, nfnl.StateSYNSent, true},
		{"masqueraded to itself", pod, clusterIP, endpoint, node, nfnl.StateSYNSent, true},
		{"needs no masquerading", "10.244.1.9:40000", clusterIP, endpoint, "10.244.1.9:40000", nfnl.StateSYNSent, true},
		{"to a host port", client, "172.30.0.11:8080", endpoint, client, nfnl.StateSYNSent, true},
		{"translated by another program", client, "192.0.2.1:30001", "172.17.0.2:80", client, nfnl.StateSYNSent, true},
		{"to another machine", client, "192.0.2.1:30001", "192.0.2.1:30001", client, nfnl.StateSYNSent, true},
	} {
		for _, agent := range []*model.KubeProxySettings{nil, {}} {
			k, self, s, at := nfnltest.New(), node1(), snapshot(web("a", 1, "10.244.2.3")), netip.MustParseAddrPort
			apply(t, open(t, k), s)
			ct := &flows{flows: []nfnl.Flow{{Family: nfnl.IPv4, Protocol: uint8(model.TCP), State: c.state,
				Src: at(c.from), Dst: at(c.to), ReplySrc: at(c.translated), ReplyDst: at(c.seenFrom)}}}
			a, err := kernel.Open(kernel.Config{Kernel: k, Conntrack: ct, MaxAffinityClients: 7,
				NodePortsOnAllAddrs: agent != nil})
			if err != nil {
				t.Fatal(err)
			}
			self.KubeProxy = agent
			apply(t, a, s.ForNode(self))
			if err := a.Close(); err != nil || (len(ct.flows) == 1) != c.kept {
				t.Errorf("%s, agent %t: left are %v; %v", c.name, agent != nil, ct.flows, err)
			}
		}
	}
}

// startWith is start for an Applier that has dealt with its first snapshot. Only later listings count.
func startWith(t *testing.T, ct *flows, first *model.Snapshot) *kernel.Applier {
	a := start(t, ct)
	apply(t, a, first)
	synctest.Sleep(time.Second)
	ct.lists = 0
	return a
}

// start opens an Applier that runs until the test ends.
func start(t *testing.T, ct *flows) *kernel.Applier {
	a, err := kernel.Open(kernel.Config{Kernel: nfnltest.New(), Conntrack: ct})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- a.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return a
}

func TestFlowsAreListedOnceForEachBatchInWhichAnEndpointWent(t *testing.T) {
	ct := &flows{flows: []nfnl.Flow{{Family: nfnl.IPv4, Protocol: uint8(model.UDP),
		Src: netip.MustParseAddrPort("10.244.1.9:4711"),
		Dst: netip.MustParseAddrPort("10.96.0.1:80"), ReplySrc: netip.MustParseAddrPort("10.244.1.3:8080")}}}
	a, err := kernel.Open(kernel.Config{Kernel: nfnltest.New(), Conntrack: ct})
	if err != nil {
		t.Fatal(err)
	}
	const udp, tcp, sctp = model.UDP, model.TCP, model.SCTP
	snap := snapshot()
	for _, c := range []struct {
		name     string
		services []*model.Service
		lists    int
		flows    int
		fails    bool
	}{
		{"at a start", []*model.Service{of(udp, web("a", 1, "10.244.1.3")), of(udp, web("b", 2, "10.244.1.2"))}, 1, 1, false},
		{"nothing changes", nil, 0, 1, false},
		{"endpoints come", []*model.Service{of(udp, web("a", 1, "10.244.1.3", "10.244.1.4"))}, 0, 1, false},
		{"a Service of TCP comes", []*model.Service{of(tcp, web("c", 3, "10.244.1.3"))}, 0, 1, false},
		{"its endpoint ends", []*model.Service{terminating(web("c", 3, "10.244.1.3"))}, 0, 1, false},
		{"and goes", []*model.Service{of(tcp, web("c", 3))}, 0, 1, false},
		{"another comes", []*model.Service{of(tcp, web("c", 3, "10.244.1.4"))}, 0, 1, false},
		{"and goes without having ended", []*model.Service{of(tcp, web("c", 3))}, 0, 1, false}, // deleted later, by Run
		{"endpoints of two Services go, but listing fails",
			[]*model.Service{of(udp, web("a", 1, "10.244.1.4")), of(udp, web("b", 2))}, 1, 0, true},
		{"the same again", nil, 1, 0, false},
		{"SCTP", []*model.Service{of(sctp, web("d", 4, "10.244.1.3"))}, 1, 0, false}, // its frontends are new
	} {
		before := ct.lists
		ct.fails = c.fails
		snap = edited(snap, c.services...).ForNode(theNode)
		apply(t, a, snap)
		if got := ct.lists - before; got != c.lists || len(ct.flows) != c.flows {
			t.Errorf("%s: listed %d times, %d flows are left; want %d and %d", c.name, got, len(ct.flows), c.lists, c.flows)
		}
	}
}

// TestFlowsEndWithTheirFrontend has one flow through each kind of frontend, over UDP and SCTP, IPv4 and IPv6.
func TestFlowsEndWithTheirFrontend(t *testing.T) {
	const nodeAddr, nodeAddr6 = "172.30.0.11", "[fd00:30::11]"
	all := []string{"10.96.0.1:80", "[fd00:96::1]:80", nodeAddr + ":30001", nodeAddr6 + ":30001", "172.30.0.200:80",
		"[fd00:30::200]:80", "192.0.2.1:80"}
	frontends := func(without ...string) func(*model.Service) {
		return func(s *model.Service) {
			s.Frontends = nil
			for _, at := range all {
				if slices.Contains(without, at) {
					continue
				}
				f := model.Frontend{Addr: netip.MustParseAddrPort(at), PortName: "http"}
				switch {
				case strings.HasPrefix(at, nodeAddr):
					f.Kind, f.Addr = model.NodePort, netip.MustParseAddrPort("0.0.0.0:30001")
				case strings.HasPrefix(at, nodeAddr6):
					f.Kind, f.Addr = model.NodePort, netip.MustParseAddrPort("[::]:30001")
				case strings.Contains(at, "200"):
					f.Kind = model.LoadBalancer
				case at == "192.0.2.1:80":
					f.Kind = model.ExternalIP
				}
				s.Frontends = append(s.Frontends, f)
			}
		}
	}
	ranges := func(of ...string) func(*model.Service) {
		return func(s *model.Service) {
			frontends()(s)
			for _, r := range of {
				s.SourceRanges = append(s.SourceRanges, netip.MustParsePrefix(r))
			}
		}
	}
	for _, c := range []struct {
		name          string
		before, after func(*model.Service) // if after is nil, the Service is deleted
		ended         []string
		lists         int // how often conntrack is listed for one protocol
	}{
		{"the Service is deleted", frontends(), nil, all, 2},
		{"its type becomes ClusterIP", frontends(), frontends(all[2:]...), all[2:], 2},
		{"the NodePort is taken away", frontends(), frontends(all[2:4]...), all[2:4], 2},
		{"the load balancer address is taken away", frontends(), frontends(all[4:6]...), all[4:6], 2},
		{"the externalIP is taken away", frontends(), frontends(all[6]), all[6:], 1},
		{"the port is another one", frontends(), func(s *model.Service) {
			frontends()(s)
			for i := range s.Frontends {
				s.Frontends[i].Addr = netip.AddrPortFrom(s.Frontends[i].Addr.Addr(), 81)
			}
		}, all, 2},
		{"another proxy has the Service", frontends(),
			func(s *model.Service) { s.Proxied, s.Frontends = false, nil }, all, 2},
		{"source ranges exclude the client", frontends(), ranges("10.0.0.0/8", "fd00::/16"), all[4:6], 2},
		{"narrower source ranges exclude the client", ranges("192.0.0.0/8"), ranges("192.0.3.0/24"), all[4:5], 2},
		{"wider source ranges", ranges("192.0.2.0/24", "2001:db8::/32"), ranges("192.0.0.0/8", "2001::/16"), nil, 0},
		{"no source ranges any more", ranges("192.0.2.0/24", "2001:db8::/32"), ranges(), nil, 0},
		{"another policy", frontends(), func(s *model.Service) { frontends()(s); s.ExternalTrafficPolicy = model.Local }, nil,
			0},
	} {
		for _, protocol := range []model.Protocol{model.UDP, model.SCTP, model.TCP} {
			t.Run(c.name+" "+protocol.String(), func(t *testing.T) {
				service := func(edit func(*model.Service)) *model.Service {
					s := web("web", 1, "10.244.1.5", "fd00:244:1::5")
					edit(s)
					return of(protocol, s)
				}
				ct := &flows{}
				var want []nfnl.Flow
				for i, at := range all {
					f := nfnl.Flow{ID: uint32(i), Protocol: uint8(protocol), Dst: netip.MustParseAddrPort(at), Family: nfnl.IPv4,
						Src: netip.MustParseAddrPort("192.0.2.7:4711"), ReplySrc: netip.MustParseAddrPort("10.244.1.5:8080")}
					if f.Dst.Addr().Is6() {
						f.Family, f.Src, f.ReplySrc = nfnl.IPv6, netip.MustParseAddrPort("[2001:db8::7]:4711"),
							netip.MustParseAddrPort("[fd00:244:1::5]:8080")
					}
					ct.flows = append(ct.flows, f)
					if protocol == model.TCP || !slices.Contains(c.ended, at) {
						want = append(want, f)
					}
				}
				a, err := kernel.Open(kernel.Config{Kernel: nfnltest.New(), Conntrack: ct})
				if err != nil {
					t.Fatal(err)
				}
				snap := snapshot(service(c.before))
				apply(t, a, snap)
				if len(ct.flows) != len(all) {
					t.Fatalf("%v are left at the start", ct.flows)
				}
				ct.lists = 0
				apply(t, a, snap.Edit(func(e *model.Editor) {
					if c.after == nil {
						e.DeleteService(model.ServiceName{Namespace: "default", Name: "web"})
					} else {
						e.SetService(service(c.after))
					}
				}))
				lists := c.lists
				if protocol == model.TCP {
					lists = 0
				}
				if !slices.Equal(ct.flows, want) || ct.lists != lists {
					t.Errorf("left are %v, want %v; listed %d times, want %d", ct.flows, want, ct.lists, lists)
				}
			})
		}
	}
}

// TestFlowsEndWithAFrontendThatWentWhileNoProcessLooked deletes a Service while no process runs. The next process has
// the same rules in one case, and another version of the rules in the other.
func TestFlowsEndWithAFrontendThatWentWhileNoProcessLooked(t *testing.T) {
	for _, clients := range []int{kernel.DefaultMaxAffinityClients, 1000} { // the limit is part of the rules
		flow := func(to string) nfnl.Flow {
			return nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.UDP), Src: netip.MustParseAddrPort("192.0.2.7:4711"),
				Dst: netip.MustParseAddrPort(to), ReplySrc: netip.MustParseAddrPort("10.244.1.5:8080")}
		}
		gone, stays, others := flow("10.96.0.1:80"), flow("10.96.0.2:80"), flow("198.51.100.1:80")
		k, ct := nfnltest.New(), &flows{flows: []nfnl.Flow{gone, stays, others}}
		start := func(clients int, services ...*model.Service) {
			a, err := kernel.Open(kernel.Config{Kernel: k, Conntrack: ct, MaxAffinityClients: clients})
			if err != nil {
				t.Fatal(err)
			}
			apply(t, a, snapshot(services...))
		}
		first, second := of(model.UDP, web("first", 1, "10.244.1.5")), of(model.UDP, web("second", 2, "10.244.1.5"))
		start(kernel.DefaultMaxAffinityClients, first, second)
		start(clients, second)
		if want := []nfnl.Flow{stays, others}; !slices.Equal(ct.flows, want) {
			t.Errorf("with room for %d clients, left are %v, want %v", clients, ct.flows, want)
		}
	}
}

func TestFlowsEndWithAFrontendWhoseTableSomebodyDeleted(t *testing.T) {
	flow := func(to string) nfnl.Flow {
		return nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.UDP), Src: netip.MustParseAddrPort("192.0.2.7:4711"),
			Dst: netip.MustParseAddrPort(to), ReplySrc: netip.MustParseAddrPort("10.244.1.5:8080")}
	}
	gone, stays := flow("10.96.0.1:80"), flow("10.96.0.2:80")
	k, ct := nfnltest.New(), &flows{flows: []nfnl.Flow{gone, stays}}
	a, err := kernel.Open(kernel.Config{Kernel: k, Conntrack: ct})
	if err != nil {
		t.Fatal(err)
	}
	first, second := of(model.UDP, web("first", 1, "10.244.1.5")), of(model.UDP, web("second", 2, "10.244.1.5"))
	apply(t, a, snapshot(first, second))
	b := nfnl.NewBatch()
	b.DeleteTable(nfnl.IPv4, kernel.DefaultTable)
	if err := k.Commit(b); err != nil {
		t.Fatal(err)
	}
	apply(t, a, snapshot(second, web("third", 3)))
	apply(t, a, snapshot(second)) // at the latest, this call notices that the table was missing
	if want := []nfnl.Flow{stays}; !slices.Equal(ct.flows, want) {
		t.Errorf("left are %v, want %v", ct.flows, want)
	}
}

// TestAnEndpointThatIsGoneCanStillAnswer removes the UDP endpoint of two flows. Only one of them has been answered.
func TestAnEndpointThatIsGoneCanStillAnswer(t *testing.T) {
	flow := func(port uint16, state string) nfnl.Flow {
		return nfnl.Flow{Family: nfnl.IPv4, Protocol: uint8(model.UDP),
			Src: netip.AddrPortFrom(netip.MustParseAddr("10.244.1.9"), port),
			Dst: netip.MustParseAddrPort("10.96.0.1:80"), ReplySrc: netip.MustParseAddrPort("10.244.2.3:8080"), State: state}
	}
	asked := flow(1, nfnl.StateUnreplied)
	ct := &flows{flows: []nfnl.Flow{asked, flow(2, nfnl.StateReplied)}}
	both := snapshot(of(model.UDP, web("a", 1, "10.244.2.3", "10.244.1.4")))
	synctest.Test(t, func(t *testing.T) {
		a := start(t, ct)
		apply(t, a, both)
		apply(t, a, edited(both, of(model.UDP, web("a", 1, "10.244.1.4"))).ForNode(theNode))
		synctest.Sleep(500 * time.Millisecond)
		if left := ct.left(); !slices.Equal(left, []nfnl.Flow{asked}) {
			t.Errorf("at first, left are %v", left)
		}
		synctest.Sleep(time.Second)
		if left := ct.left(); len(left) > 0 {
			t.Errorf("later, left are %v", left)
		}
	})
}
