package gateway

import (
	"cmp"
	"slices"
	"strconv"

	"minato/internal/model"
)

// resolvePorts sets g.Ports from the listeners. It returns the result of claimTargetPorts.
func (j *resolveJob) resolvePorts(g *model.Gateway) []model.ObjectRef {
	seen := map[portKey]bool{}
	for _, l := range g.AllListeners() {
		key := portKey{port: l.Port, protocol: l.Protocol.Transport()}
		if seen[key] {
			continue
		}

		// A valid listener gets a port. A listener that is missing only its certificate gets no new port, but keeps a port
		// that the Gateway's Service already has.
		port := model.GatewayPort{Number: key.port, Protocol: key.protocol, Proxied: l.Protocol.IsProxied()}
		needsPort := l.Valid || (l.MissingCertificate && j.lookupTargetPort(port) != 0)
		if !needsPort {
			continue
		}

		seen[key] = true
		// The proxy receives HTTP and TLS on a target port. TCP and UDP go straight to the backends of a route.
		if port.Proxied {
			port.TargetPort = j.lookupTargetPort(port)
		} else {
			port.Route, port.Shares = j.findWeightedBackends(l.Ref)
		}
		g.Ports = append(g.Ports, port)
	}

	slices.SortFunc(g.Ports, func(a, b model.GatewayPort) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Protocol, b.Protocol))
	})
	return j.claimTargetPorts(g)
}

// claimTargetPorts sets TargetPort to 0 on each port of g whose target port is in use twice in g, or belongs to another
// Gateway. It returns one dependency group for each target port that g asks for.
func (j *resolveJob) claimTargetPorts(g *model.Gateway) []model.ObjectRef {
	useCounts := map[uint16]int{}
	for _, port := range g.Ports {
		useCounts[port.TargetPort]++
	}

	var claims []model.ObjectRef
	for i, port := range g.Ports {
		if port.TargetPort == 0 {
			continue
		}
		// All Gateways that ask for this target port are members of one group, so that each can find its competitors.
		claim := newObjectRef(groupPortClaims, "", strconv.Itoa(int(port.TargetPort)))
		claims = append(claims, claim)
		if useCounts[port.TargetPort] > 1 || !j.winsTargetPort(claim, port.TargetPort) {
			g.Ports[i].TargetPort = 0
		}
	}
	return claims
}

// enableHTTP3 enables HTTP/3 on the HTTPS ports of a Gateway, if its parameters ask for it. It skips ports that a UDP
// listener or udp-services already uses.
func enableHTTP3(j *resolveJob, g *model.Gateway) {
	if !g.Parameters.HTTP3Enabled() {
		return
	}

	httpsPorts := map[uint16]bool{}
	udpPorts := map[uint16]bool{}
	for _, l := range g.AllListeners() {
		switch {
		case l.Protocol == model.ListenHTTPS && (l.Valid || l.MissingCertificate):
			httpsPorts[l.Port] = true
		case l.Protocol == model.ListenUDP && l.Valid:
			udpPorts[l.Port] = true
		}
	}

	g.Parameters = new(*g.Parameters) // copy before adding findings; the last snapshot may share the parameters
	reportSkipped := func(port uint16, reason string) {
		finding := model.SettingIgnored.Findingf("key use-http3 has no effect at port %d, because %s", port, reason)
		g.Parameters.Findings.Add(finding)
	}

	j.dependOn(model.ObjectRef{Kind: KindUDPServices})
	for i, port := range g.Ports {
		if !port.Proxied || !httpsPorts[port.Number] {
			continue
		}
		switch {
		case udpPorts[port.Number]:
			reportSkipped(port.Number, "a UDP listener has that port")
		case j.HasUDPStream(port.TargetPort):
			reportSkipped(port.Number, "udp-services has its targetPort; change that in the Gateway's Service")
		default:
			g.Ports[i].HTTP3 = true
		}
	}
}

// winsTargetPort reports whether the Gateway may use a target port. claim is the group of all Gateways that ask for it.
//
// If several do, the port goes to the Gateway whose endpoints already have it. The endpoints decide because only minato
// writes them, whereas a tenant can edit its Gateway's Service. Unless exactly one Gateway has such an endpoint, none
// gets the port.
func (j *resolveJob) winsTargetPort(claim model.ObjectRef, port uint16) bool {
	hasEndpoint := func(gateway *vertex) bool {
		service := model.GatewayService(gateway.Ref.ObjectName)
		j.dependOn(model.ObjectRef{Kind: KindEndpoints, ObjectName: service})
		return j.HasProxyEndpoint(service, port)
	}

	competitors := slices.DeleteFunc(j.groupMembersByAge(claim), func(v *vertex) bool { return v == j.vertex })
	if len(competitors) == 0 {
		return true
	}
	return hasEndpoint(j.vertex) && !slices.ContainsFunc(competitors, hasEndpoint)
}

// lookupTargetPort returns the targetPort that the Gateway's Service has for a port, or 0 if it has no valid one.
func (j *resolveJob) lookupTargetPort(p model.GatewayPort) uint16 {
	svc := j.lookupService(model.GatewayService(j.Ref.ObjectName))
	// A Service that belongs to another Gateway, such as a deleted one with the same name, does not count.
	if svc == nil || svc.GatewayUID != j.UID {
		return 0
	}

	for _, svcPort := range svc.Ports {
		target, _ := strconv.Atoi(svcPort.TargetPort)
		if svcPort.Port == p.Number && svcPort.Protocol == p.Protocol && model.IsGatewayTargetPort(target) {
			return uint16(target)
		}
	}
	return 0
}

// findWeightedBackends returns the oldest route on a TCP or UDP listener, and that route's backends. An invalid backend
// keeps its weight but has no Service, so that its share of the connections fails.
func (j *resolveJob) findWeightedBackends(listener model.ListenerRef) (model.ObjectRef, []model.Share) {
	streamRoutes := j.groupMembersByAge(model.ObjectRef{Kind: groupStreamRoutes, ObjectName: j.Ref.ObjectName})
	for _, v := range streamRoutes {
		route := j.snapshot.Route(v.Ref)
		if !slices.Contains(route.Listeners(), listener) {
			continue
		}

		var shares []model.Share
		for _, rule := range route.Rules {
			for _, backend := range rule.Backends {
				if backend.Problem != nil || rule.Problem != "" {
					backend.Service = model.ServiceName{}
					backend.Port = 0
				}
				shares = append(shares, model.Share{Service: backend.Service, Port: backend.Port, Weight: backend.Weight})
			}
		}
		return route.Ref, shares
	}
	return model.ObjectRef{}, nil
}
