package ipam

import (
	"fmt"
	"net/netip"

	"minato/internal/model"
)

// Outside says why machines on the LAN do not ask for a load balancer address, and what to do; empty if they do. An
// address outside the nodes' network may be routed to a node on purpose. stranded is true if that is not the reason:
// the address was in the network before the machine moved. former lists the networks that the machine has left.
func Outside(l *model.LoadBalancing, former []netip.Prefix, a netip.Addr) (text string, stranded bool) {
	pool := l.Pool(a)
	if pool == nil || pool.Protocol != model.Layer2 || model.Within(l.Networks, a) {
		return "", false
	}
	for _, n := range l.Networks {
		if n.Addr().Is6() != a.Is6() {
			continue
		}
		text = fmt.Sprintf("%s is outside the nodes' network %s", a, n.Masked())
		const moved = ", because this machine has moved, so machines on the LAN cannot reach it; "
		switch {
		case pool.Object.Kind == "": // --lb-range was inside the network when it was given
			return text + moved + "choose addresses of this network with `minato up --detach --replace --lb-range FIRST-LAST`", true
		case model.Within(former, a):
			return text + moved + fmt.Sprintf("give pool %q addresses of this network", pool.Name), true
		}
		return text + fmt.Sprintf(", so it needs a route to a node; add one, or change pool %q", pool.Name), false
	}
	return "", false
}
