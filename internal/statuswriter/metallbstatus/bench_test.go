package metallbstatus

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"

	"minato/internal/model"
)

// BenchmarkMemory reports what a Writer keeps for 5,000 Services on three nodes, once all objects are written.
func BenchmarkMemory(b *testing.B) {
	s := model.EmptySnapshot().Edit(func(e *model.Editor) {
		l := balancing("")
		l.Pools[1].Ranges = []model.AddrRange{model.RangeFromPrefix(netip.MustParsePrefix("198.18.0.0/16"))}
		e.SetLoadBalancing(l)
		for i := range 3 {
			e.SetNode(node(fmt.Sprint("node", i), "left"))
		}
		for i := range 5000 {
			svc, addr := service(fmt.Sprint("s", i), 0, ""), netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
			svc.LoadBalancerAddrs[0], svc.Frontends[0].Addr = addr, netip.AddrPortFrom(addr, 80)
			e.SetService(svc)
		}
	})
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc) / 1e6
	}
	for b.Loop() {
		before, w := heap(), New(Config{})
		w.bgp.objectsByService = map[model.ServiceName][]knownObject{}
		w.updatePlan(s)
		for svc := range s.Services() {
			for node, peers := range w.bgp.announcingNodes(s, w.bgp.announcementsOf(svc, w.plan)) {
				w.bgp.objectsByService[svc.Name] = append(w.bgp.objectsByService[svc.Name], knownObject{node, digestOf(peers)})
			}
		}
		b.ReportMetric(heap()-before, "MB")
		runtime.KeepAlive(w)
	}
}
