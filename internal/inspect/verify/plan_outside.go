package verify

import (
	"context"
	"net/netip"
	"slices"

	"minato/internal/inspect/verify/probe"
)

// entrances says where clients outside reach the nodes.
type entrances struct {
	open map[netip.Addr]bool
	why  string // why there is no client outside at all
}

// findEntrances looks for the addresses at which this machine reaches the nodes. Only an answer with the name of one of
// the pods counts, because the private address of a node may belong to another machine on this one's network.
func (s *Session) findEntrances(ctx context.Context) entrances {
	l := &s.layout
	if s.cfg.DialExternal == nil {
		if why := l.whyInside(); why != "" {
			return entrances{why: why}
		}
	}

	var knocks []*check
	for _, f := range l.families() {
		for _, node := range l.sites {
			for _, a := range l.entrances(node, f) {
				// An address stays open once it has answered, so that a later round fails and is not skipped.
				s.reached[a] = s.reached[a] || s.cfg.DialExternal != nil
				if !s.reached[a] {
					p := planner{layout: l, family: f}
					at := []netip.Addr{a}
					p.direct(node, at)
					p.add(kindNodePort, "", tcp, p.nodePort(node.object(clusterService), tcp, at), from(node, backendPod, anySource))
					knocks = append(knocks, p.checks...)
				}
			}
		}
	}

	knocks = slices.DeleteFunc(knocks, func(c *check) bool { return !c.runs() })
	(&runner{observe: s.observe, layout: l}).attempt(ctx, knocks)
	for _, c := range knocks {
		if a, err := netip.ParseAddrPort(c.Address); err == nil && c.Outcome == Answered {
			s.reached[a.Addr()] = true
		}
	}
	return entrances{open: s.reached}
}

// whyInside says why this machine is not outside the cluster, or nothing.
func (l *layout) whyInside() string {
	own, _ := probe.InterfaceAddrs() // without them, it is taken for a machine outside
	for _, s := range l.sites {
		if slices.ContainsFunc(own, func(link probe.InterfaceAddr) bool { return slices.Contains(s.status, link.Address) }) {
			return "this machine is the node " + s.name + "; run the command on another machine"
		}
	}
	return ""
}

// planOutside plans the probes from outside the cluster.
func planOutside(l *layout, e entrances) (all []*check) {
	if e.why != "" {
		return []*check{skipped(fromOutside, "everything", "", e.why)}
	}

	for _, f := range l.families() {
		p := planner{layout: l, family: f, from: fromOutside}
		open := map[*site][]netip.Addr{}
		for _, node := range l.sites {
			at := slices.DeleteFunc(l.entrances(node, f), func(a netip.Addr) bool { return !e.open[a] })
			if len(at) == 0 {
				all = append(all, skipped(fromOutside, "node "+node.name+", "+string(f), kindNodePort,
					unreached(f)))
				continue
			}
			open[node] = at
			p.direct(node, at)
		}

		for _, node := range l.sites {
			if at := open[node]; at != nil {
				p.enter(node, at)
			}
		}

		if len(open) > 0 || l.balancersAsked {
			p.frontDoors(p.throughBalancer())
			p.directReturn()
		} else if l.ingressClass != "" {
			all = append(all, skipped(fromOutside, "Ingress, "+string(f), kindIngress,
				unreached(f)))
		}
		all = append(all, p.checks...)
	}
	return all
}

func unreached(f family) string {
	return "no probe pod answers this machine at the " + string(f) + " addresses of the Node"
}

// enter adds the probes at one node.
func (p *planner) enter(node *site, at []netip.Addr) {
	for _, s := range p.near(node) {
		p.nodePorts(node, at, s, masqueradedSource, p.find(kindNetwork, "node "+s.name))
		e := dropped()
		if s == node {
			e = expectation{source: keptSource, direct: p.find(kindNetwork, "node "+s.name)}
		}
		p.localNodePort(node, at, s, e)
	}

	p.emptyNodePort(node, at)
	p.healthChecks(node, at)
	for _, a := range node.extra {
		if familyOf(a) == p.family {
			p.otherAddress(node, a, "")
		}
	}

	for _, a := range at[1:] {
		if !slices.Contains(node.extra, a) {
			p.otherAddress(node, a, dependsOnAddresses)
		}
	}
}

// throughBalancer is what a real load balancer with policy Local does. Those of clouds may be proxies, so only an
// address from a pool has to keep the source.
func (p *planner) throughBalancer() expectation {
	if p.balancersAsked {
		return expectation{}
	}
	return expectation{source: keptSource, direct: p.find(kindNetwork, "node "+p.balanced().name)}
}
