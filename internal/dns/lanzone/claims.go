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
	name      string // may be a wildcard
	object    model.ObjectRef
	createdAt int64
	gateway   model.ObjectName // this and listener are zero for Services and Ingresses
	listener  model.ListenerRef
}

// compare puts a Service first, and then the oldest object.
func (c claim) compare(other claim) int {
	return cmp.Or(model.CompareBool(other.object.Kind == kindService, c.object.Kind == kindService),
		cmp.Compare(c.createdAt, other.createdAt), c.object.Compare(other.object))
}

func (z *Zone) serviceClaims(svc *model.Service) []claim {
	if svc == nil || svc.Type != model.TypeLoadBalancer {
		return nil
	}
	return []claim{{
		name:   svc.Name.Name + "." + svc.Name.Namespace + "." + z.name,
		object: model.ObjectRef{Kind: kindService, ObjectName: svc.Name},
	}}
}

func ingressClaims(ingress *model.Ingress) (claims []claim) {
	if ingress == nil || !ingress.Served || ingress.Canary != nil {
		return nil
	}
	for _, rule := range ingress.Rules {
		claims = append(claims, claim{
			name:      rule.Host,
			object:    model.ObjectRef{Kind: kindIngress, ObjectName: ingress.Name},
			createdAt: ingress.Created.Unix(),
		})
	}
	return claims
}

func gatewayClaims(gateway *model.Gateway) (claims []claim) {
	if gateway == nil {
		return nil
	}

	add := func(object model.ObjectMeta, listeners []*model.Listener) {
		for _, l := range listeners {
			if l.Valid || l.MissingCertificate { // a certificate by ACME needs the name first
				claims = append(claims, claim{l.Hostname, object.Ref, object.Created.Unix(), gateway.Ref.ObjectName, l.Ref})
			}
		}
	}

	add(gateway.ObjectMeta, gateway.Listeners)
	for _, set := range gateway.ListenerSets {
		add(set.ObjectMeta, set.Listeners)
	}
	return claims
}

func routeClaims(route *model.Route) (claims []claim) {
	if route == nil {
		return nil
	}

	for _, parent := range route.Parents {
		if !parent.Conditions.IsTrue(model.Accepted) {
			continue
		}
		for _, attachment := range parent.Attachments {
			for _, name := range attachment.Hostnames(route.Hostnames) {
				claims = append(claims, claim{name, route.Ref, route.Created.Unix(), parent.Gateway, attachment.Listener})
			}
		}
	}
	return claims
}

// coversName reports whether the claim counts for a name, of which its wildcard stands for the first labels. The wildcard
// of an Ingress stands for one label. That of a route may be wider than its listener allows.
func (c claim) coversName(s *model.Snapshot, name string, wildcardLabels int) bool {
	gateway := s.GatewayAPI.Gateway(c.gateway)
	if gateway == nil {
		return wildcardLabels <= 1
	}
	return slices.ContainsFunc(gateway.AllListeners(), func(l *model.Listener) bool {
		return l.Ref == c.listener && model.HostnameCovers(l.Hostname, name)
	})
}

// statusAddrs returns the addresses in the status of the claim's Service, Ingress or Gateway.
func (c claim) statusAddrs(s *model.Snapshot) (addrs []netip.Addr) {
	switch c.object.Kind {
	case kindService:
		return s.Service(c.object.ObjectName).LoadBalancerAddrs
	case kindIngress:
		return s.Ingress(c.object.ObjectName).Addrs
	}

	if s.Service(model.GatewayService(c.gateway)).IsInternalGatewayService() { // the LAN cannot reach a ClusterIP
		return nil
	}

	if status, ok := s.GatewayAPI.Reported.Get(model.ObjectRef{Kind: model.KindGateway, ObjectName: c.gateway}); ok {
		for _, text := range status.Addresses {
			if a, err := netip.ParseAddr(text); err == nil { // others are host names
				addrs = append(addrs, a)
			}
		}
	}
	return addrs
}
