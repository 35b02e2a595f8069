package announce

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file is about Services of policy Local that share an address, but not their pods. All packets for the address
// enter at one node, which may lack the pods of some of them.

// byAge returns the Services of policy Local, the oldest first. It returns nil if there are no two to choose between.
func byAge(services []*model.Service) []*model.Service {
	if len(services) < 2 {
		return nil
	}
	local := slices.DeleteFunc(slices.Clone(services), func(s *model.Service) bool {
		return s.ExternalTrafficPolicy != model.Local
	})
	if len(local) < 2 {
		return nil
	}

	slices.SortFunc(local, (*model.Service).CompareAge)
	return local
}

// deciding returns the Services whose pods decide which node gets an address. The first is the oldest one with an
// endpoint, so that a new Service takes nothing away. The others are of its namespace, because another namespace could
// move the address back and forth until connections are lost.
func deciding(addr netip.Addr, services []*model.Service) []*model.Service {
	local := slices.DeleteFunc(byAge(services), func(s *model.Service) bool {
		_, hasEndpoints := state(addr, []*model.Service{s})
		return !hasEndpoints
	})
	if len(local) == 0 {
		return nil
	}

	namespace := local[0].Name.Namespace
	return slices.DeleteFunc(local, func(s *model.Service) bool { return s.Name.Namespace != namespace })
}

// shortfall has a node's rank for each of the deciding Services. The lower one is better, and it is empty for a fit
// node with ready endpoints of all.
type shortfall string

// shortfall adds base, the rank of the node itself, to those of its endpoints.
func (r *reach) shortfall(n *model.Node, base rank) shortfall {
	var ranks []byte
	for i := range r.deciding {
		rank, _ := r.rank(n, r.deciding[i:i+1])
		ranks = append(ranks, byte(base+rank))
	}
	return shortfall(strings.TrimRight(string(ranks), string(rune(ready))))
}

// servesFirst reports whether a node has an endpoint of the first deciding Service, if there is one.
func (r *reach) servesFirst(n *model.Node) bool {
	if len(r.deciding) == 0 {
		return true
	}
	_, serves := r.rank(n, r.deciding[:1])
	return serves
}

// UnreachableFinding says why a Service with ready endpoints loses connections to the address, although that is
// announced. The result is zero if it does not.
func (a *Announcement) UnreachableFinding(s *model.Service) model.Finding {
	if !a.mayLackPods(s) {
		return model.Finding{}
	}

	entries, _ := a.BGPAdvertisers()
	for _, f := range frontends(a.Addr, []*model.Service{s}) {
		if found := a.UnreachableOnLANFinding(s, f); found.Text != "" {
			return found
		}
		for _, e := range entries {
			if needsPod(s, f) && !a.delivers(s, f, e.Node) {
				return model.AddressUnreachable.Findingf("port %d/%s loses the traffic that enters at %s, which "+
					"advertises %s%s, and has no ready pod of this Service", f.Addr.Port(), f.Protocol, e.Node, a.Addr,
					a.forWhom(s)).Fixf("%s", ownAddress)
			}
		}
	}
	return model.Finding{}
}

// UnreachableOnLANFinding is like Unreached, for one frontend and the node that announces it on the LAN.
func (a *Announcement) UnreachableOnLANFinding(s *model.Service, f model.Frontend) model.Finding {
	if a.Node == "" || !a.mayLackPods(s) || !needsPod(s, f) || a.delivers(s, f, a.Node) || a.spreadsPort(s, f) {
		return model.Finding{}
	}
	return model.AddressUnreachable.Findingf("port %d/%s gets no traffic at %s, because %s announces that address%s, "+
		"and has no ready pod of this Service", f.Addr.Port(), f.Protocol, a.Addr, a.Node, a.forWhom(s)).
		Fixf("%s", a.cure(s, f))
}

// mayLackPods reports whether a node may get the address although it has no pod of a Service.
func (a *Announcement) mayLackPods(s *model.Service) bool {
	withoutPod := a.choice != nil && a.choice.passesOn
	return a.reach != nil && s.ExternalTrafficPolicy == model.Local && (len(a.Services) > 1 || withoutPod)
}

// needsPod reports whether a frontend has endpoints, which only their own nodes lead to.
func needsPod(s *model.Service, f model.Frontend) bool {
	return !s.HasShares(f.PortName) && model.Select(s, f, nil, model.Outside).Verdict != model.Reject
}

// forWhom names the Service that comes before s, as a part of a sentence.
func (a *Announcement) forWhom(s *model.Service) string {
	if len(a.reach.deciding) == 0 || a.reach.deciding[0].Name == s.Name {
		return ""
	}
	return " for the older Service " + a.reach.deciding[0].Name.String()
}

const ownAddress = "give the Service an address of its own, or run its pods on the same nodes as those of the others"

func (a *Announcement) cure(s *model.Service, f model.Frontend) string {
	switch {
	case a.choice.passesOn && !s.PortSupportsDSR(f):
		return "run a pod on a node that the L2Advertisement selects; direct server return spreads only TCP"
	case s.PortSupportsDSR(f) && !s.DSR:
		return ownAddress + ", or annotate it with " + model.DSRAnnotation + "=true"
	case s.PortSupportsDSR(f):
		return "see `minato show announcements` for the nodes that take no part in direct server return"
	}
	return ownAddress
}

func (a *Announcement) delivers(s *model.Service, f model.Frontend, node string) bool {
	return model.Select(s, f, a.cluster.NodeByName(node), model.Outside).Verdict == model.Forward
}

// spreadsPort reports whether the announcing node passes the connections to a port on, and some node receives them.
func (a *Announcement) spreadsPort(s *model.Service, f model.Frontend) bool {
	takesPart := func(node string) bool {
		n := a.cluster.NodeByName(node)
		return n != nil && a.cluster.judge(n).spreads
	}
	receives := func(node string) bool { return takesPart(node) && a.delivers(s, f, node) }
	return s.DSR && s.PortSupportsDSR(f) && takesPart(a.Node) && slices.ContainsFunc(a.reach.hosts, receives)
}
