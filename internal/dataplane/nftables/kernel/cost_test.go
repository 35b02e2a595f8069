//go:build linux

package kernel_test

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

const manyServices, endpointsOfEach = 1000, 50

// large returns a snapshot of node1 with many endpoints on one node. The pod range of node1 contains all of them, as
// can happen with a network plugin that ignores these ranges.
func large(services int, endpointsOn string) *model.Snapshot {
	var all []*model.Service
	for i := range services {
		var endpoints []string
		for e := range endpointsOfEach {
			endpoints = append(endpoints, fmt.Sprintf("10.%d.%d.%d", 128+i>>8, i&255, e+1))
		}
		s := web(fmt.Sprint("web", i), i+1, endpoints...)
		s.Frontends = s.Frontends[:1]
		for e := range s.Slices[0].Backends {
			s.Slices[0].Backends[e].NodeName = endpointsOn
		}
		all = append(all, s)
	}
	node := node1()
	node.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.128.0.0/9")}
	return edited(model.EmptySnapshot(), all...).ForNode(node)
}

func elements(t *testing.T, k *nfnltest.Kernel, set rules.SetName) (n int) {
	t.Helper()
	if err := k.Elements(nfnl.IPv4, kernel.DefaultTable, set, func() { n = 0 }, func(nfnl.Element) { n++ }); err != nil {
		t.Fatal(err)
	}
	return n
}

// Each element takes about 70 bytes of the kernel's memory.
func TestAnEndpointOfAnotherNodeTakesTwoElements(t *testing.T) {
	const services, elementsOfService = 20, 5
	k := nfnltest.New()
	apply(t, open(t, k), large(services, "node2"))
	total := 0
	for _, set := range rules.ServiceSets {
		total += elements(t, k, set)
	}
	const shared = 4 // three classes, and the counter of pools that have none
	if want := services*(2*endpointsOfEach+elementsOfService) + shared; total != want {
		t.Errorf("%d elements, want %d; %d are in the set hairpin", total, want, elements(t, k, rules.HairpinSet))
	}
}

// An earlier version wrote an element of the set hairpin for every endpoint in the node's pod range.
func TestATakeoverDeletesOnlySurplusHairpinElements(t *testing.T) {
	const services = 3
	k := nfnltest.New()
	apply(t, open(t, k), large(services, "node1"))
	if n := elements(t, k, rules.HairpinSet); n != services*endpointsOfEach {
		t.Fatalf("%d hairpin elements before the takeover", n)
	}
	k.OnCommit = func() {
		if n := elements(t, k, rules.EndpointAddrMap); n != services*endpointsOfEach {
			t.Errorf("%d endpoints during the takeover", n)
		}
	}
	apply(t, open(t, k), large(services, "node2"))
	if n := elements(t, k, rules.HairpinSet); n != 0 {
		t.Errorf("%d hairpin elements are left", n)
	}
}

// interrupted lists every set twice, as the kernel does if the set changes during a dump. The first time, the set has
// the elements of another kernel.
type interrupted struct {
	*nfnltest.Kernel
	earlier *nfnltest.Kernel
}

func (k interrupted) Elements(f nfnl.Family, table, set string, restart func(), yield func(nfnl.Element)) error {
	if err := k.earlier.Elements(f, table, set, restart, yield); err != nil {
		return err
	}
	return k.Kernel.Elements(f, table, set, restart, yield)
}

// A takeover keeps no list of the elements that it reads, so it must take back those of an interrupted dump.
func TestATakeoverForgetsAnInterruptedDump(t *testing.T) {
	k := interrupted{nfnltest.New(), nfnltest.New()}
	apply(t, open(t, k.earlier), large(3, "node1"))
	next := large(2, "node2")
	apply(t, open(t, k.Kernel), next)
	a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
	if err != nil {
		t.Fatal(err)
	}
	apply(t, a, next) // the kernel would refuse to delete an element that it does not have
	if n := elements(t, k.Kernel, rules.PoolSlotMap); n != 2*endpointsOfEach {
		t.Errorf("%d slots after the takeover", n)
	}
}

// discarding accepts batches without applying them, so that the fake kernel allocates nothing.
type discarding struct{ *nfnltest.Kernel }

func (discarding) Commit(*nfnl.Batch) error { return nil }

// The collector runs rarely during a start (package heap), so nearly everything that the first sync allocates adds to
// the peak memory of the agent.
func TestTheFirstSyncAllocatesLittleForEachEndpoint(t *testing.T) {
	const most = 600 // bytes
	next := large(manyServices, "node2")
	a, err := kernel.Open(kernel.Config{Kernel: discarding{nfnltest.New()}})
	if err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	apply(t, a, next)
	runtime.ReadMemStats(&after)
	each := (after.TotalAlloc - before.TotalAlloc) / (manyServices * endpointsOfEach)
	t.Logf("%d bytes for each endpoint", each)
	if each > most {
		t.Errorf("more than %d bytes", most)
	}
}

// Every new connection of a node passes the rules, also if it has nothing to do with Services.
func TestANewConnectionNeedsFewLookUps(t *testing.T) {
	k := nfnltest.New()
	a, err := kernel.Open(kernel.Config{Kernel: k, NodePortsOnAllAddrs: true, ServiceCIDRs: serviceCIDRs})
	if err != nil {
		t.Fatal(err)
	}
	n := node1()
	n.KubeProxy = &model.KubeProxySettings{}
	apply(t, a, snapshot(web("web", 1, "10.244.2.5")).ForNode(n))
	for to, most := range map[string]int{"192.0.2.1:443": 3, "10.96.0.1:80": 17, "172.30.0.11:30001": 37} {
		p := nfnltest.Packet{Src: netip.MustParseAddrPort("10.244.1.7:40000"), Dst: netip.MustParseAddrPort(to),
			Protocol: uint8(model.TCP), DstIsLocal: to == "172.30.0.11:30001"}
		if r := k.Run(nfnl.IPv4, kernel.DefaultTable, "prerouting", p); r.Lookups > most {
			t.Errorf("%s: %d look-ups, want at most %d", to, r.Lookups, most)
		}
	}
}
