package announce_test

import (
	"net/netip"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// withShare adds a port with one share. target may be nil.
func withShare(s, target *model.Service) *model.Service {
	s.Frontends = append(s.Frontends, model.Frontend{Addr: netip.AddrPortFrom(vip, 5432), Protocol: model.TCP,
		Kind: model.LoadBalancer, PortName: "shared"})
	s.Shares = map[string][]model.ServiceShare{"shared": {{Share: model.Share{Weight: 1}, Target: target}}}
	return s
}

func TestAGatewayIsAnnouncedAtAProxyIfPossibleAndElseAnywhere(t *testing.T) {
	db := balancer("db", vip, "elsewhere")
	for _, names := range [][2]string{{"a", "b"}, {"b", "a"}} { // whichever the hash prefers
		proxy, other := names[0], names[1]
		for name, c := range map[string]struct {
			nodes []*model.Node
			svc   *model.Service
			want  string
		}{
			"a ready proxy":       {nodes("a", "b"), withShare(balancer("gw", vip, proxy), db), proxy},
			"a terminating proxy": {nodes("a", "b"), withShare(terminating(balancer("gw", vip, proxy), 0), db), proxy},
			"the proxy's node is down": {[]*model.Node{node(proxy, unready), node(other)},
				withShare(balancer("gw", vip, proxy), db), other},
			"no proxy, and an invalid share": {nodes(other), withShare(balancer("gw", vip), nil), other},
		} {
			a := announce.New(snapshot(pools(), c.nodes, local(c.svc))).Lookup(vip)
			if a.Node != c.want {
				t.Errorf("%s: announced by %q, want %s: %s %v", name, a.Node, c.want, a.Reason, reasons(a))
			}
		}
	}
}
