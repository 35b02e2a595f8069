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

// outsideNetwork is the reason of Events about addresses for which no machine on the LAN asks.
const outsideNetwork = "AddressOutsideNetwork"

// outside says which of the addresses are outside the nodes' network; see ipam.ExplainOutsideSubnet.
func (a API) outside(l *model.LoadBalancing, addrs []netip.Addr) (text string, stranded bool) {
	var all []string
	for _, addr := range addrs {
		if why, advice, moved := ipam.ExplainOutsideSubnet(l, a.FormerNetworks, addr); why != "" {
			all = append(all, why, advice)
			stranded = stranded || moved
		}
	}
	return strings.Join(all, "; "), stranded
}

// addressProblems finds the Services that lack an address, or whose address is outside the nodes' network.
func (a API) addressProblems(l *model.LoadBalancing, decisions []ipam.Decision) events.ProblemsByObject {
	all := events.ProblemsByObject{}
	for _, d := range decisions {
		svc := events.ServiceObject(d.Service)
		switch outside, _ := a.outside(l, d.Addrs); {
		case d.Problem.Text != "" && d.OwnedByOtherLoadBalancer:
			all.Add(svc, servedElsewhere, d.Problem.String())
		case d.Problem.Text != "":
			all.Add(svc, "AllocationFailed", fmt.Sprintf("Failed to allocate IP for %q: %s", d.Service, d.Problem))
		case outside != "" && !d.OwnedByOtherLoadBalancer:
			all.Add(svc, outsideNetwork, outside)
		}
	}
	return all
}

// observe tells the board which Services have addresses outside the nodes' network, and what is wrong with the objects
// for BGP. l may be nil.
func (w *AddressWriter) observe(l *model.LoadBalancing, decisions []ipam.Decision) {
	byStranded := map[bool][]string{}
	for _, d := range decisions {
		if text, stranded := w.cfg.outside(l, d.Addrs); text != "" {
			byStranded[stranded] = append(byStranded[stranded], "Service "+d.Service.String()+": "+text)
		}
	}

	var found []status.Observation
	for _, stranded := range []bool{true, false} {
		if all := byStranded[stranded]; len(all) > 0 {
			found = append(found, status.Observation{Part: "load balancers", Text: summary(all), Broken: stranded})
		}
	}

	if l != nil {
		if text := summary(l.BGPNotes()); text != "" {
			found = append(found, status.Observation{Part: "BGP", Text: text})
		}
	}
	w.cfg.Board.SetFindings(AddressComponent, found...)
}
