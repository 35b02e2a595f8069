package control

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/run/instance"
	"minato/internal/sys/tunnel"
)

func TestTheLANConnectsOnlyToTheServicesOwnAddresses(t *testing.T) {
	span := func(first, last string) []model.AddrRange {
		return []model.AddrRange{{First: netip.MustParseAddr(first), Last: netip.MustParseAddr(last)}}
	}
	pools := &model.LoadBalancing{Pools: []model.Pool{{Name: "default", Ranges: span("172.30.0.200", "172.30.0.209")},
		{Name: "theirs", Ranges: span("172.30.0.210", "172.30.0.219"), Namespaces: []string{"other"}},
		{Name: "silent", Ranges: span("172.30.0.220", "172.30.0.229"), RestrictedByAdvertisements: true},
		{Name: "routed", Ranges: span("192.0.2.0", "192.0.2.9")}}}
	ranges := func(p string) func(*model.Service) {
		return func(s *model.Service) { s.SourceRanges = []netip.Prefix{netip.MustParsePrefix(p)} }
	}
	local := func(s *model.Service) { s.ExternalTrafficPolicy = model.Local }
	setNode := func(name, addr string) func(*dialState) {
		return func(v *dialState) {
			v.snapshot = v.snapshot.Edit(func(e *model.Editor) {
				e.SetNode(&model.Node{Name: name, Addrs: []netip.Addr{netip.MustParseAddr(addr)}, Ready: true})
			})
		}
	}
	machine := balancer
	machine.SharedWithHost = true
	both, port := []model.Frontend{nodePort, balancer}, []model.Frontend{nodePort}
	only := func(addr string) []model.Frontend { return []model.Frontend{at(model.LoadBalancer, addr)} }
	const none = "has no load balancer address"
	for name, c := range map[string]struct {
		frontends []model.Frontend
		service   func(*model.Service)
		view      func(*dialState)
		node      string
		want      string // the address, or a part of the error
	}{
		"the load balancer":             {frontends: both, want: "172.30.0.200:80"},
		"else the NodePort":             {frontends: port, want: "172.30.0.11:30080"},
		"of a node with a backend":      {frontends: port, service: local, want: "172.30.0.12:30080"},
		"of the chosen node":            {frontends: both, service: local, node: "node1", want: "172.30.0.11:30080"},
		"no externalIP":                 {frontends: []model.Frontend{at(model.ExternalIP, "172.30.0.201:80")}, want: none},
		"no status outside the pools":   {frontends: only("172.30.0.99:80"), want: none},
		"no pool of another namespace":  {frontends: only("172.30.0.210:80"), want: none},
		"no pool beyond the LAN":        {frontends: only("192.0.2.1:80"), want: none},
		"no pool that is not announced": {frontends: only("172.30.0.220:80"), want: none},
		"no address of a machine":       {frontends: []model.Frontend{machine}, want: none},
		"no address that another Service holds": {want: none,
			service: func(s *model.Service) { s.LoadBalancerAddrs = []netip.Addr{balancer.Addr.Addr()} }},
		"no other class": {frontends: only("172.30.0.200:80"), want: none,
			service: func(s *model.Service) { s.LoadBalancer.Class = "example.com/lb" }},
		"no status of a cloud": {frontends: only("172.30.0.200:80"), want: none,
			service: func(s *model.Service) { s.LoadBalancer.StatusAuthor = model.AuthorCloud }},
		"no Node that is only an object": {frontends: port, view: setNode("a", "192.0.2.7"), want: "172.30.0.11:30080"},
		"also not by its name":           {frontends: port, view: setNode("a", "192.0.2.7"), node: "a", want: "no node a"},
		"no address that a Node claims":  {frontends: port, view: setNode("node1", "192.0.2.7"), want: "172.30.0.11:30080"},
		"no node that is cut off": {frontends: port, view: func(v *dialState) { v.nodes[0].partitioned = true },
			want: "172.30.0.12:30080"},
		"no node that does not know the port": {frontends: port, node: "node1", want: "node1 has no NodePort",
			view: func(v *dialState) { v.nodes[0].snapshot = model.EmptySnapshot() }},
		"within the source ranges":     {frontends: both, service: ranges("172.30.0.1/32"), want: "172.30.0.200:80"},
		"outside the source ranges":    {frontends: both, service: ranges("10.0.0.0/8"), want: "exclude [172.30.0.1]"},
		"no NodePort with such ranges": {frontends: port, service: ranges("172.30.0.1/32"), want: none},
		"also not on request":          {frontends: both, service: ranges("10.0.0.0/8"), node: "node1", want: "would bypass"},
		"not with --host": {frontends: both, view: func(v *dialState) {
			v.settings.HostIsNode = true
		}, want: "--host"},
		"no ClusterIP": {frontends: both, service: func(s *model.Service) { s.Type = model.TypeClusterIP },
			want: "only a ClusterIP"},
		"no other port": {frontends: both, service: func(s *model.Service) { s.Ports[0].Port = 81 }, want: "no port 80/tcp"},
		"no hint at other namespaces": {frontends: both, service: func(s *model.Service) { s.Name.Namespace = "other" },
			want: "there is no Service default/web; check its name and -n"},
	} {
		t.Run(name, func(t *testing.T) {
			svc := service(slices.Clone(c.frontends)...)
			svc.Type, svc.Ports[0].NodePort = model.TypeLoadBalancer, 30080
			if c.service != nil {
				c.service(svc)
			}
			v := dialState{snapshot: exposed(svc).Edit(func(e *model.Editor) { e.SetLoadBalancing(pools); e.SetComplete() }),
				settings: instance.Config{Families: []instance.Family{{NodeCIDR: netip.MustParsePrefix("172.30.0.0/24")}}}}
			for n := range v.snapshot.Nodes() {
				v.nodes = append(v.nodes, dialNode{name: n.Name, addrs: n.Addrs, snapshot: v.snapshot})
			}
			if c.view != nil {
				c.view(&v)
			}
			got, err := v.resolveTarget(tunnel.Target{Namespace: "default", Service: "web", Port: 80,
				Protocol: "tcp", Node: c.node})
			if want, notAddr := netip.ParseAddrPort(c.want); got != want ||
				notAddr != nil && (err == nil || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("got %v and the error %v, want %s", got, err, c.want)
			}
		})
	}
}
