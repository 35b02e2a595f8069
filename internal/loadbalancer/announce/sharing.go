package announce

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file handles Services with traffic policy Local that share an address but have different pods. All packets for
// the address arrive at one node, which may have no pod of some of these Services.

// localServicesByAge returns the Services with traffic policy Local, oldest first. It returns nil if there are fewer
// than two.
func localServicesByAge(services []*model.Service) []*model.Service {
	if len(services) < 2 {
		return nil
	}

	local := slices.DeleteFunc(slices.Clone(services), func(svc *model.Service) bool {
		return svc.ExternalTrafficPolicy != model.Local
	})
	if len(local) < 2 {
		return nil
	}

	slices.SortFunc(local, (*model.Service).CompareAge)
	return local
}

// selectPrecedenceServices returns the Services whose pods decide which node announces a shared address, oldest first.
// The oldest Service with an endpoint has precedence, so that a new Service cannot take traffic away from it. Only
// Services in that Service's namespace follow it; otherwise another tenant could make the address flap between nodes,
// and break connections.
func selectPrecedenceServices(addr netip.Addr, services []*model.Service) []*model.Service {
	local := slices.DeleteFunc(localServicesByAge(services), func(svc *model.Service) bool {
		_, hasEndpoint := frontendStatus(addr, []*model.Service{svc})
		return !hasEndpoint
	})
	if len(local) == 0 {
		return nil
	}

	namespace := local[0].Name.Namespace
	return slices.DeleteFunc(local, func(svc *model.Service) bool { return svc.Name.Namespace != namespace })
}

// serviceRanks holds a node's ranks at a shared address: one byte for each of eligibility.precedenceServices, oldest
// Service first. Comparing two of these strings therefore gives the oldest Service precedence; lower is better.
type serviceRanks string

// rankPerService ranks a node by its endpoints of each Service in e.precedenceServices. base is added to each rank, and
// is nonzero for a demoted node.
func (e *eligibility) rankPerService(node *model.Node, base rank) serviceRanks {
	var ranks []byte
	for i := range e.precedenceServices {
		endpointRank, _ := e.rankNodeForServices(node, e.precedenceServices[i:i+1])
		ranks = append(ranks, byte(base+endpointRank))
	}

	// Trim trailing rankReady bytes, so that a node with ready endpoints of all Services gets "". That is the value that
	// scoreNode assumes before endpoints are checked.
	const readyByte = string(rune(rankReady))
	return serviceRanks(strings.TrimRight(string(ranks), readyByte))
}

// servesOldestService reports whether a node has an endpoint of the Service that has precedence at a shared address. It
// returns true if no Service has precedence.
func (e *eligibility) servesOldestService(node *model.Node) bool {
	if len(e.precedenceServices) == 0 {
		return true
	}
	_, canServe := e.rankNodeForServices(node, e.precedenceServices[:1])
	return canServe
}

// UnreachableFinding explains why a Service loses traffic although it has ready endpoints and its address is announced.
// It returns the zero Finding if no traffic is lost.
func (a *Announcement) UnreachableFinding(svc *model.Service) model.Finding {
	if !a.announcerMayLackPods(svc) {
		return model.Finding{}
	}

	advertisers, _ := a.BGPAdvertisers()
	for _, frontend := range frontendsAt(a.Addr, []*model.Service{svc}) {
		if finding := a.UnreachableOnLANFinding(svc, frontend); finding.Text != "" {
			return finding
		}

		for _, advertiser := range advertisers {
			if needsLocalPod(svc, frontend) && !a.nodeHasBackend(svc, frontend, advertiser.Node) {
				finding := model.AddressUnreachable.Findingf(
					"port %d/%s loses the traffic that enters at %s, which "+
						"advertises %s%s, and has no ready pod of this Service",
					frontend.Addr.Port(), frontend.Protocol, advertiser.Node, a.Addr, a.describeOlderService(svc))
				return finding.Fixf("%s", adviceUseOwnAddr)
			}
		}
	}
	return model.Finding{}
}

// UnreachableOnLANFinding is like UnreachableFinding, but checks only one frontend and only the node that announces the
// address on the LAN.
func (a *Announcement) UnreachableOnLANFinding(svc *model.Service, frontend model.Frontend) model.Finding {
	if a.Node == "" || !a.announcerMayLackPods(svc) || !needsLocalPod(svc, frontend) {
		return model.Finding{}
	}
	if a.nodeHasBackend(svc, frontend, a.Node) || a.isDeliveredByDSR(svc, frontend) {
		return model.Finding{}
	}

	finding := model.AddressUnreachable.Findingf(
		"port %d/%s gets no traffic at %s, because %s announces that address%s, "+
			"and has no ready pod of this Service",
		frontend.Addr.Port(), frontend.Protocol, a.Addr, a.Node, a.describeOlderService(svc))
	return finding.Fixf("%s", a.suggestFix(svc, frontend))
}

// announcerMayLackPods reports whether the announcing node may have no pod of svc, although svc has traffic policy
// Local. This happens if the address is shared, or if the announcer only forwards connections by DSR.
func (a *Announcement) announcerMayLackPods(svc *model.Service) bool {
	announcedByEdge := a.election != nil && a.election.winnerHasNoPod
	return a.eligibility != nil && svc.ExternalTrafficPolicy == model.Local && (len(a.Services) > 1 || announcedByEdge)
}

// needsLocalPod reports whether a frontend with traffic policy Local loses traffic on a node without a pod. That is not
// so if it has no endpoints anyway, or if it forwards to other Services' endpoints (Shares).
func needsLocalPod(svc *model.Service, frontend model.Frontend) bool {
	return !svc.HasShares(frontend.PortName) && model.Select(svc, frontend, nil, model.Outside).Verdict != model.Reject
}

// describeOlderService returns " for the older Service NAME" if another Service has precedence over svc at the address,
// and "" otherwise.
func (a *Announcement) describeOlderService(svc *model.Service) string {
	deciding := a.eligibility.precedenceServices
	if len(deciding) == 0 || deciding[0].Name == svc.Name {
		return ""
	}
	return " for the older Service " + deciding[0].Name.String()
}

const adviceUseOwnAddr = "give the Service an address of its own, " +
	"or run its pods on the same nodes as those of the others"

// suggestFix returns advice for a frontend that receives no traffic because the announcing node has no pod for it.
func (a *Announcement) suggestFix(svc *model.Service, frontend model.Frontend) string {
	switch {
	case a.election.winnerHasNoPod && !svc.PortSupportsDSR(frontend):
		return "run a pod on a node that the L2Advertisement selects; direct server return spreads only TCP"
	case svc.PortSupportsDSR(frontend) && !svc.DSR:
		return adviceUseOwnAddr + ", or annotate it with " + model.DSRAnnotation + "=true"
	case svc.PortSupportsDSR(frontend):
		return "see `minato show announcements` for the nodes that take no part in direct server return"
	}
	return adviceUseOwnAddr
}

// nodeHasBackend reports whether a node can forward external connections to a backend of the frontend.
func (a *Announcement) nodeHasBackend(svc *model.Service, frontend model.Frontend, node string) bool {
	return model.Select(svc, frontend, a.cluster.NodeByName(node), model.Outside).Verdict == model.Forward
}

// isDeliveredByDSR reports whether the announcing node uses direct server return for the frontend, and at least one
// node can receive its connections.
func (a *Announcement) isDeliveredByDSR(svc *model.Service, frontend model.Frontend) bool {
	supportsDSR := func(name string) bool {
		node := a.cluster.NodeByName(name)
		return node != nil && a.cluster.evaluateNode(node).supportsDSR
	}
	if !svc.DSR || !svc.PortSupportsDSR(frontend) || !supportsDSR(a.Node) {
		return false
	}

	return slices.ContainsFunc(a.eligibility.endpointNodes, func(name string) bool {
		return supportsDSR(name) && a.nodeHasBackend(svc, frontend, name)
	})
}
