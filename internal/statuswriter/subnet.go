package statuswriter

import (
	"fmt"
	"net/netip"
	"strings"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

// reasonOutsideNetwork is the Event reason for an address outside the nodes' subnet. Hosts on the LAN send no ARP or
// NDP requests for such an address, so they cannot reach it directly.
const reasonOutsideNetwork = "AddressOutsideNetwork"

// explainOutsideNetwork returns a message about the addresses that are outside the nodes' subnet, or "" if there are
// none. stranded is true if one of them was reachable until the nodes moved to another network.
func (a API) explainOutsideNetwork(l *model.LoadBalancing, addrs []netip.Addr) (text string, stranded bool) {
	var parts []string
	for _, addr := range addrs {
		if why, advice, moved := ipam.ExplainOutsideSubnet(l, a.FormerNetworks, addr); why != "" {
			parts = append(parts, why, advice)
			stranded = stranded || moved
		}
	}
	return strings.Join(parts, "; "), stranded
}

// addressProblems finds the Services that lack an address, or whose address is outside the nodes' network.
func (a API) addressProblems(l *model.LoadBalancing, decisions []ipam.Decision) events.ProblemsByObject {
	problems := events.ProblemsByObject{}
	for _, d := range decisions {
		svc := events.ServiceObject(d.Service)
		outside, _ := a.explainOutsideNetwork(l, d.Addrs)
		switch {
		case d.Problem.Text != "" && d.OwnedByOtherLoadBalancer:
			problems.Add(svc, reasonOtherLoadBalancer, d.Problem.String())
		case d.Problem.Text != "":
			problems.Add(svc, "AllocationFailed", fmt.Sprintf("Failed to allocate IP for %q: %s", d.Service, d.Problem))
		case outside != "" && !d.OwnedByOtherLoadBalancer:
			problems.Add(svc, reasonOutsideNetwork, outside)
		}
	}
	return problems
}

// reportFindings publishes two kinds of findings on the status board: Services with addresses outside the nodes'
// network, and problems in the BGP configuration. l may be nil.
func (w *AddressWriter) reportFindings(l *model.LoadBalancing, decisions []ipam.Decision) {
	byStranded := map[bool][]string{}
	for _, d := range decisions {
		if text, stranded := w.cfg.explainOutsideNetwork(l, d.Addrs); text != "" {
			byStranded[stranded] = append(byStranded[stranded], "Service "+d.Service.String()+": "+text)
		}
	}

	var findings []status.Observation
	for _, stranded := range []bool{true, false} {
		if texts := byStranded[stranded]; len(texts) > 0 {
			findings = append(findings, status.Observation{
				Subsystem: "load balancers",
				Text:      joinFirstFew(texts),
				Broken:    stranded,
			})
		}
	}

	if l != nil {
		if text := joinFirstFew(l.BGPNotes()); text != "" {
			findings = append(findings, status.Observation{Subsystem: "BGP", Text: text})
		}
	}

	w.cfg.Board.SetFindings(AddressComponent, findings...)
}
