package source

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// machines are the addresses of the nodes, and those that the policy names, with the frontends that depend on them.
// So a node that comes or goes costs no loop over all nodes or Services.
type machines struct {
	nodes    map[netip.Addr]int // how many nodes have the address
	families map[bool]int       // the sum of these numbers, by Is6
	policy   []netip.Addr
	api      []netip.Addr         // see Batch.APIAddrs
	unknown  bool                 // see Batch.LocalNodeOnly
	pools    *model.LoadBalancing // nil while they are not known

	external map[netip.Addr][]*record // the Services with a load balancer address or an externalIP
	guarded  map[claim]int            // the number of frontends at an address with a system port

	nodePorts map[netip.Addr]int      // how many nodes answer NodePorts at the address
	claimed   map[netip.Addr]struct{} // the addresses that are in both nodePorts and external
}

func newMachines() machines {
	return machines{
		nodes:     map[netip.Addr]int{},
		families:  map[bool]int{},
		external:  map[netip.Addr][]*record{},
		guarded:   map[claim]int{},
		nodePorts: map[netip.Addr]int{},
		claimed:   map[netip.Addr]struct{}{},
	}
}

// count adds step to the number of a key, and keeps no zeros.
func count[K comparable](in map[K]int, key K, step int) {
	in[key] += step
	if in[key] == 0 {
		delete(in, key)
	}
}

// countNode adds the addresses of a node with step 1, and removes them with -1. n may be nil.
func (w *world) countNode(n *model.Node, step int) {
	if n == nil {
		return
	}

	for _, a := range slices.Concat(n.Addrs, n.External) {
		count(w.machines.nodes, a, step)
		count(w.machines.families, a.Is6(), step)
		w.touchBalancers(a)
	}

	proxied := model.Node{Addrs: n.Addrs, NodePorts: w.Restrictions.NodePortRanges, Proxy: w.Restrictions.ProxySettings}
	for _, a := range n.Addrs {
		if !proxied.ServesNodePortsAt(a) {
			continue
		}
		count(w.machines.nodePorts, a, step)
		w.machines.updateClaimed(a)
		for _, r := range w.machines.external[a] {
			for _, f := range r.object.Frontends {
				if f.Addr.Addr() == a {
					w.updateOverlaps(f)
				}
			}
		}
	}
}

func (m *machines) updateClaimed(a netip.Addr) {
	delete(m.claimed, a)
	if m.nodePorts[a] > 0 && len(m.external[a]) > 0 {
		m.claimed[a] = struct{}{}
	}
}

func (w *world) touchBalancers(at netip.Addr) {
	for _, r := range w.machines.external[at] {
		w.claims.touched[r] = struct{}{}
	}
}

// countFrontends does the same for the frontends of a Service.
func (w *world) countFrontends(r *record, step int) {
	m := &w.machines
	for _, f := range r.object.Frontends {
		if k := (claim{f.Addr, f.Protocol}); w.systemPort(k) != "" {
			count(m.guarded, k, step)
			w.reserved = false
		}

		w.updateOverlaps(f)
		if f.Kind != model.LoadBalancer && f.Kind != model.ExternalIP {
			continue
		}

		at := f.Addr.Addr()
		m.external[at] = slices.DeleteFunc(m.external[at], func(o *record) bool { return o == r })
		if step > 0 {
			m.external[at] = append(m.external[at], r)
		} else if len(m.external[at]) == 0 {
			delete(m.external, at)
		}
		m.updateClaimed(at)
	}
}

// systemPort returns the part of the cluster that uses the port of a claim on every machine; empty if none does.
func (w *world) systemPort(k claim) string {
	for _, ports := range [][]model.SystemPort{w.Restrictions.SystemPorts, model.SystemPorts()} {
		for _, p := range ports {
			if p.Port == k.addr.Port() && p.Protocol == k.protocol {
				return p.Owner
			}
		}
	}
	return ""
}

// systemClaims lists the addresses of the cluster itself, with the part that uses them: the system ports of machines
// that a Service asks for, the endpoints of the API, and the addresses at which agents reach it. A NodePort is at the
// addresses of all nodes, so the port numbers on machines are reserved for NodePorts too.
func (w *world) systemClaims() map[claim]string {
	all := map[claim]string{}
	for k := range w.machines.guarded {
		if w.machines.have(k.addr.Addr()) {
			all[k] = w.systemPort(k)
		}
	}

	reserveAPI := func(at netip.AddrPort, p model.Protocol) {
		const owner = "the Kubernetes API"
		all[claim{at, p}] = owner
		if !w.machines.have(at.Addr()) {
			return
		}
		any := netip.IPv4Unspecified()
		if at.Addr().Is6() {
			any = netip.IPv6Unspecified()
		}
		all[claim{netip.AddrPortFrom(any, at.Port()), p}] = owner
	}

	for _, at := range w.api {
		reserveAPI(at, model.TCP)
	}

	if s := w.Slices.known[model.APIService]; s != nil {
		for _, b := range s.Slice.Backends {
			reserveAPI(b.Addr, b.Protocol)
		}
	}
	return all
}

// reserveSystem updates the reserved addresses after a change of nodes, of the API's endpoints, or of the Services that
// ask for system ports.
func (w *world) reserveSystem() {
	m := &w.machines
	if w.machinesChanged() {
		m.unknown = w.LocalNodeOnly
		m.policy = w.Restrictions.MachineAddrs
		m.api = w.APIAddrs
		for at := range m.external {
			w.touchBalancers(at)
		}
	}
	w.claims.reserve(w.systemClaims())
	w.reserved = true
}

// machinesChanged reports whether the Batch has other settings about machines than those in force.
func (w *world) machinesChanged() bool {
	m := &w.machines
	return m.unknown != w.LocalNodeOnly || !slices.Equal(m.policy, w.Restrictions.MachineAddrs) ||
		!slices.Equal(m.api, w.APIAddrs)
}

// have reports whether an address may be a machine's own. The unspecified address stands for all of its family.
func (m *machines) have(a netip.Addr) bool {
	if a.IsUnspecified() {
		return m.unknown || m.families[a.Is6()] > 0 ||
			slices.ContainsFunc(m.policy, func(p netip.Addr) bool { return p.Is6() == a.Is6() })
	}
	return m.unknown || m.nodes[a] > 0 || slices.Contains(m.policy, a)
}

// mark sets Machine and Foreign of the frontends at the load balancer addresses of a Service.
func (m *machines) mark(s *model.Service, all []model.Frontend) []model.Frontend {
	marked := func(f model.Frontend) model.Frontend {
		if f.Kind == model.LoadBalancer {
			at := f.Addr.Addr()
			f.SharedWithHost, f.Foreign = m.have(at) ||
				slices.Contains(m.api, at), fromElsewhere(s) && m.pools.PoolByAddr(at) == nil
		}
		return f
	}
	if !slices.ContainsFunc(all, func(f model.Frontend) bool { return marked(f) != f }) {
		return all
	}

	all = slices.Clone(all)
	for i := range all {
		all[i] = marked(all[i])
	}
	return all
}

// fromElsewhere reports whether neither minato nor MetalLB has given a Service its addresses. Those of kube-vip, for
// example, are also those of the API.
func fromElsewhere(s *model.Service) bool {
	return s.LoadBalancer.StatusAuthor != model.AuthorMinato && s.LoadBalancer.StatusAuthor != model.AuthorMetalLB
}

// followPools marks the frontends anew whose addresses have come into a pool, or have left it.
func (w *world) followPools(e *model.Editor, next *model.LoadBalancing) {
	m := &w.machines
	sameRanges := func(a, b model.Pool) bool { return slices.Equal(a.Ranges, b.Ranges) }
	last := m.pools
	m.pools = next
	if last != nil && slices.EqualFunc(last.Pools, next.Pools, sameRanges) {
		return
	}
	for at := range m.external {
		if (last.PoolByAddr(at) == nil) != (next.PoolByAddr(at) == nil) {
			w.touchBalancers(at)
		}
	}
	w.commitServices(e, map[*record]struct{}{})
}
