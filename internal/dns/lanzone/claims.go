package lanzone

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/model"
)

const (
	kindService = "Service"
	kindIngress = "Ingress"
)

// claim is the wish of an object for a name. It has no addresses, so a new address changes no claim.
type claim struct {
	name     string // may be a wildcard
	by       model.ObjectRef
	created  int64
	gateway  model.ObjectName // this and listener are zero for Services and Ingresses
	listener model.ListenerRef
}

// compare puts a Service first, and then the oldest object.
func (c claim) compare(o claim) int {
	return cmp.Or(model.CompareBool(o.by.Kind == kindService, c.by.Kind == kindService),
		cmp.Compare(c.created, o.created), c.by.Compare(o.by))
}

func (z *Zone) ofService(s *model.Service) []claim {
	if s == nil || s.Type != model.TypeLoadBalancer {
		return nil
	}
	return []claim{{
		name: s.Name.Name + "." + s.Name.Namespace + "." + z.name,
		by:   model.ObjectRef{Kind: kindService, ObjectName: s.Name},
	}}
}

func ofIngress(i *model.Ingress) (all []claim) {
	if i == nil || !i.Served || i.Canary != nil {
		return nil
	}
	for _, r := range i.Rules {
		all = append(all, claim{
			name:    r.Host,
			by:      model.ObjectRef{Kind: kindIngress, ObjectName: i.Name},
			created: i.Created.Unix(),
		})
	}
	return all
}

func ofGateway(g *model.Gateway) (all []claim) {
	if g == nil {
		return nil
	}

	add := func(by model.ObjectMeta, listeners []*model.Listener) {
		for _, l := range listeners {
			if l.Valid || l.MissingCertificate { // a certificate by ACME needs the name first
				all = append(all, claim{l.Hostname, by.Ref, by.Created.Unix(), g.Ref.ObjectName, l.Ref})
			}
		}
	}

	add(g.ObjectMeta, g.Listeners)
	for _, set := range g.ListenerSets {
		add(set.ObjectMeta, set.Listeners)
	}
	return all
}

func ofRoute(r *model.Route) (all []claim) {
	if r == nil {
		return nil
	}

	for _, p := range r.Parents {
		if !p.Conditions.IsTrue(model.Accepted) {
			continue
		}
		for _, a := range p.Attachments {
			for _, name := range a.Hostnames(r.Hostnames) {
				all = append(all, claim{name, r.Ref, r.Created.Unix(), p.Gateway, a.Listener})
			}
		}
	}
	return all
}

// covers reports whether the claim counts for a name, of which its wildcard stands for the first labels. The wildcard
// of an Ingress stands for one label. That of a route may be wider than its listener allows.
func (c claim) covers(s *model.Snapshot, name string, labels int) bool {
	g := s.GatewayAPI.Gateway(c.gateway)
	if g == nil {
		return labels <= 1
	}
	return slices.ContainsFunc(g.AllListeners(), func(l *model.Listener) bool {
		return l.Ref == c.listener && model.HostnameCovers(l.Hostname, name)
	})
}

// addrs returns the addresses in the status of the claim's Service, Ingress or Gateway.
func (c claim) addrs(s *model.Snapshot) (all []netip.Addr) {
	switch c.by.Kind {
	case kindService:
		return s.Service(c.by.ObjectName).LoadBalancerAddrs
	case kindIngress:
		return s.Ingress(c.by.ObjectName).Addrs
	}

	if s.Service(model.GatewayService(c.gateway)).IsInternalGatewayService() { // the LAN cannot reach a ClusterIP
		return nil
	}

	if status, ok := s.GatewayAPI.Reported.Get(model.ObjectRef{Kind: model.KindGateway, ObjectName: c.gateway}); ok {
		for _, text := range status.Addresses {
			if a, err := netip.ParseAddr(text); err == nil { // others are host names
				all = append(all, a)
			}
		}
	}
	return all
}
