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

// claim records that an object requests a DNS name. It holds no addresses, so it stays the same when they change.
type claim struct {
	name      string // may be a wildcard
	object    model.ObjectRef
	createdAt int64 // creation time of the object, in Unix seconds

	// These fields are zero for Services and Ingresses.
	gateway  model.ObjectName
	listener model.ListenerRef
}

// compare orders claims by priority: Services first, and then older objects before newer ones.
func (c claim) compare(other claim) int {
	return cmp.Or(
		model.CompareBool(other.object.Kind == kindService, c.object.Kind == kindService),
		cmp.Compare(c.createdAt, other.createdAt),
		c.object.Compare(other.object),
	)
}

// serviceClaims returns the claim of a LoadBalancer Service to SERVICE.NAMESPACE.ZONE. svc may be nil.
func (z *Zone) serviceClaims(svc *model.Service) []claim {
	if svc == nil || svc.Type != model.TypeLoadBalancer {
		return nil
	}
	return []claim{{
		name:   svc.Name.Name + "." + svc.Name.Namespace + "." + z.name,
		object: model.ObjectRef{Kind: kindService, ObjectName: svc.Name},
	}}
}

// ingressClaims returns a claim for the host of each rule. An Ingress that is nil, not served or a canary has none.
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

// gatewayClaims returns a claim for the hostname of each listener of a Gateway and its ListenerSets. gateway may be
// nil.
func gatewayClaims(gateway *model.Gateway) (claims []claim) {
	if gateway == nil {
		return nil
	}

	addListeners := func(object model.ObjectMeta, listeners []*model.Listener) {
		for _, listener := range listeners {
			// Skip invalid listeners, unless they lack a certificate. An ACME issuer can provide one only after the name
			// resolves.
			if !listener.Valid && !listener.MissingCertificate {
				continue
			}
			claims = append(claims, claim{
				name:      listener.Hostname,
				object:    object.Ref,
				createdAt: object.Created.Unix(),
				gateway:   gateway.Ref.ObjectName,
				listener:  listener.Ref,
			})
		}
	}

	addListeners(gateway.ObjectMeta, gateway.Listeners)
	for _, set := range gateway.ListenerSets {
		addListeners(set.ObjectMeta, set.Listeners)
	}
	return claims
}

// routeClaims returns a claim for each hostname of a route on each listener that has accepted it. route may be nil.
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
				claims = append(claims, claim{
					name:      name,
					object:    route.Ref,
					createdAt: route.Created.Unix(),
					gateway:   parent.Gateway,
					listener:  attachment.Listener,
				})
			}
		}
	}
	return claims
}

// coversName reports whether the claim applies to name. wildcardLabels is how many labels of name the "*" stands for.
//
// In an Ingress, "*" matches only one label. In the Gateway API it matches several, but the name must also match the
// hostname of the Gateway's listener.
func (c claim) coversName(s *model.Snapshot, name string, wildcardLabels int) bool {
	gateway := s.GatewayAPI.Gateway(c.gateway)
	if gateway == nil { // the claim is from a Service or an Ingress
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

	// Any other claim is from the Gateway API, and resolves to the addresses of its Gateway.
	service := s.Service(model.GatewayService(c.gateway))
	if service.IsInternalGatewayService() {
		return nil // the LAN cannot reach a ClusterIP
	}

	status, ok := s.GatewayAPI.ReportedStatuses.Get(model.ObjectRef{Kind: model.KindGateway, ObjectName: c.gateway})
	if !ok {
		return nil
	}
	for _, text := range status.Addresses {
		if addr, err := netip.ParseAddr(text); err == nil { // skip hostnames
			addrs = append(addrs, addr)
		}
	}
	return addrs
}
