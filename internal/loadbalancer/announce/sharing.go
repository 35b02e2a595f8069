package announce

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file is about Services of policy Local that share an address, but not their pods. All packets for the address
// enter at one node, which may lack the pods of some of them.

// localServicesByAge returns the Services of policy Local, the oldest first. It returns nil if there are no two to choose between.
func localServicesByAge(services []*model.Service) []*model.Service {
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

// selectDecidingServices returns the Services whose pods decide which node gets an address. The first is the oldest one with an
// endpoint, so that a new Service takes nothing away. The others are of its namespace, because another namespace could
// move the address back and forth until connections are lost.
func selectDecidingServices(addr netip.Addr, services []*model.Service) []*model.Service {
	local := slices.DeleteFunc(localServicesByAge(services), func(s *model.Service) bool {
		_, hasEndpoints := frontendStatus(addr, []*model.Service{s})
		return !hasEndpoints
	})
	if len(local) == 0 {
		return nil
	}

	namespace := local[0].Name.Namespace
	return slices.DeleteFunc(local, func(s *model.Service) bool { return s.Name.Namespace != namespace })
}

// serviceRanks has a node's rank for each of the deciding Services. The lower one is better, and it is empty for a fit
// node with ready endpoints of all.
type serviceRanks string

// rankPerService adds base, the rank of the node itself, to those of its endpoints.
func (r *eligibility) rankPerService(n *model.Node, base rank) serviceRanks {
	var ranks []byte
	for i := range r.decidingServices {
		rank, _ := r.rankNodeForServices(n, r.decidingServices[i:i+1])
		ranks = append(ranks, byte(base+rank))
	}
	return serviceRanks(strings.TrimRight(string(ranks), string(rune(rankReady))))
}

// servesOldestService reports whether a node has an endpoint of the first deciding Service, if there is one.
func (r *eligibility) servesOldestService(n *model.Node) bool {
	if len(r.decidingServices) == 0 {
		return true
	}
	_, serves := r.rankNodeForServices(n, r.decidingServices[:1])
	return serves
}

// UnreachableFinding says why a Service with ready endpoints loses connections to the address, although that is
// announced. The result is zero if it does not.
func (a *Announcement) UnreachableFinding(s *model.Service) model.Finding {
	if !a.mayLackPods(s) {
		return model.Finding{}
	}

	entries, _ := a.BGPAdvertisers()
	for _, f := range frontendsAt(a.Addr, []*model.Service{s}) {
		if found := a.UnreachableOnLANFinding(s, f); found.Text != "" {
			return found
		}
		for _, e := range entries {
			if needsLocalPod(s, f) && !a.nodeHasBackend(s, f, e.Node) {
				return model.AddressUnreachable.Findingf("port %d/%s loses the traffic that enters at %s, which "+
					"advertises %s%s, and has no ready pod of this Service", f.Addr.Port(), f.Protocol, e.Node, a.Addr,
					a.olderServiceClause(s)).Fixf("%s", fixDedicatedAddress)
			}
		}
	}
	return model.Finding{}
}

// UnreachableOnLANFinding is like Unreached, for one frontend and the node that announces it on the LAN.
func (a *Announcement) UnreachableOnLANFinding(s *model.Service, f model.Frontend) model.Finding {
	if a.Node == "" || !a.mayLackPods(s) || !needsLocalPod(s, f) || a.nodeHasBackend(s, f, a.Node) || a.isDeliveredByDSR(s, f) {
		return model.Finding{}
	}
	return model.AddressUnreachable.Findingf("port %d/%s gets no traffic at %s, because %s announces that address%s, "+
		"and has no ready pod of this Service", f.Addr.Port(), f.Protocol, a.Addr, a.Node, a.olderServiceClause(s)).
		Fixf("%s", a.suggestFix(s, f))
}

// mayLackPods reports whether a node may get the address although it has no pod of a Service.
func (a *Announcement) mayLackPods(s *model.Service) bool {
	withoutPod := a.election != nil && a.election.winnerIsEdge
	return a.eligibility != nil && s.ExternalTrafficPolicy == model.Local && (len(a.Services) > 1 || withoutPod)
}

// needsLocalPod reports whether a frontend has endpoints, which only their own nodes lead to.
func needsLocalPod(s *model.Service, f model.Frontend) bool {
	return !s.HasShares(f.PortName) && model.Select(s, f, nil, model.Outside).Verdict != model.Reject
}

// olderServiceClause names the Service that comes before s, as a part of a sentence.
func (a *Announcement) olderServiceClause(s *model.Service) string {
	if len(a.eligibility.decidingServices) == 0 || a.eligibility.decidingServices[0].Name == s.Name {
		return ""
	}
	return " for the older Service " + a.eligibility.decidingServices[0].Name.String()
}

const fixDedicatedAddress = "give the Service an address of its own, or run its pods on the same nodes as those of the others"

func (a *Announcement) suggestFix(s *model.Service, f model.Frontend) string {
	switch {
	case a.election.winnerIsEdge && !s.PortSupportsDSR(f):
		return "run a pod on a node that the L2Advertisement selects; direct server return spreads only TCP"
	case s.PortSupportsDSR(f) && !s.DSR:
		return fixDedicatedAddress + ", or annotate it with " + model.DSRAnnotation + "=true"
	case s.PortSupportsDSR(f):
		return "see `minato show announcements` for the nodes that take no part in direct server return"
	}
	return fixDedicatedAddress
}

func (a *Announcement) nodeHasBackend(s *model.Service, f model.Frontend, node string) bool {
	return model.Select(s, f, a.cluster.NodeByName(node), model.Outside).Verdict == model.Forward
}

// isDeliveredByDSR reports whether the announcing node passes the connections to a port on, and some node receives them.
func (a *Announcement) isDeliveredByDSR(s *model.Service, f model.Frontend) bool {
	takesPart := func(node string) bool {
		n := a.cluster.NodeByName(node)
		return n != nil && a.cluster.evaluateNode(n).supportsDSR
	}
	receives := func(node string) bool { return takesPart(node) && a.nodeHasBackend(s, f, node) }
	return s.DSR && s.PortSupportsDSR(f) && takesPart(a.Node) && slices.ContainsFunc(a.eligibility.endpointNodes, receives)
}
