package gateway

import (
	"cmp"
	"slices"
	"strconv"

	"minato/internal/model"
)

// joinPorts gives a Gateway the ports of its listeners. It returns the groups of its target ports.
func (j *join) joinPorts(g *model.Gateway) (claimed []model.ObjectRef) {
	seen := map[portKey]bool{}
	for _, l := range g.AllListeners() {
		at := portKey{l.Port, l.Protocol.Transport()}
		p := model.GatewayPort{Number: at.port, Protocol: at.protocol, Proxied: l.Protocol.IsProxied()}
		if seen[at] || (!l.Valid && (!l.MissingCertificate || j.lookupTargetPort(p) == 0)) {
			continue
		}
		seen[at] = true
		if p.Proxied {
			p.TargetPort = j.lookupTargetPort(p)
		} else {
			p.Route, p.Shares = j.findShares(l.Ref)
		}
		g.Ports = append(g.Ports, p)
	}

	slices.SortFunc(g.Ports, func(a, b model.GatewayPort) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Protocol, b.Protocol))
	})

	uses := map[uint16]int{}
	for _, p := range g.Ports {
		uses[p.TargetPort]++
	}

	for i, p := range g.Ports {
		if p.TargetPort == 0 {
			continue
		}
		claim := newObjectRef(groupPortClaims, "", strconv.Itoa(int(p.TargetPort)))
		claimed = append(claimed, claim)
		if uses[p.TargetPort] > 1 || !j.winsTargetPort(claim, p.TargetPort) {
			g.Ports[i].TargetPort = 0
		}
	}
	return claimed
}

// offerHTTP3 gives HTTP/3 to the ports with HTTPS, if the parameters ask for it. Other users of UDP keep theirs.
func offerHTTP3(j *join, g *model.Gateway) {
	if !g.Parameters.HTTP3Enabled() {
		return
	}

	secure, taken := map[uint16]bool{}, map[uint16]bool{}
	for _, l := range g.AllListeners() {
		secure[l.Port] = secure[l.Port] || (l.Protocol == model.ListenHTTPS && (l.Valid || l.MissingCertificate))
		taken[l.Port] = taken[l.Port] || (l.Protocol == model.ListenUDP && l.Valid)
	}

	g.Parameters = new(*g.Parameters) // they may be those of the last snapshot
	j.dependOn(model.ObjectRef{Kind: KindStreams})
	for i, p := range g.Ports {
		ignore := func(why string) {
			g.Parameters.Findings.Add(model.SettingIgnored.Findingf("key use-http3 has no effect at port %d, because %s",
				p.Number, why))
		}
		switch {
		case !p.Proxied || !secure[p.Number]:
		case taken[p.Number]:
			ignore("a UDP listener has that port")
		case j.HasUDPStream(p.TargetPort):
			ignore("udp-services has its targetPort; change that in the Gateway's Service")
		default:
			g.Ports[i].HTTP3 = true
		}
	}
}

// winsTargetPort reports whether the Gateway gets a target port. Any namespace can edit the Service of its own Gateway, so a
// contested port stays with the only Service whose endpoints have it: minato writes those. Otherwise nobody gets it.
func (j *join) winsTargetPort(claim model.ObjectRef, port uint16) bool {
	leads := func(v *vertex) bool {
		front := model.GatewayService(v.Ref.ObjectName)
		j.dependOn(model.ObjectRef{Kind: KindEndpoints, ObjectName: front})
		return j.HasProxyEndpoint(front, port)
	}
	rivals := slices.DeleteFunc(j.membersByAge(claim), func(v *vertex) bool { return v == j.vertex })
	return len(rivals) == 0 || (leads(j.vertex) && !slices.ContainsFunc(rivals, leads))
}

// lookupTargetPort returns the targetPort that the Service in front has for a port; 0 if it has no valid one.
func (j *join) lookupTargetPort(p model.GatewayPort) uint16 {
	svc := j.lookupService(model.GatewayService(j.Ref.ObjectName))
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

// findShares returns the oldest route of a TCP or UDP listener, and its backends.
func (j *join) findShares(l model.ListenerRef) (route model.ObjectRef, shares []model.Share) {
	for _, v := range j.membersByAge(model.ObjectRef{Kind: groupStreamRoutes, ObjectName: j.Ref.ObjectName}) {
		r := j.out.Route(v.Ref)
		if !slices.Contains(r.Listeners(), l) {
			continue
		}

		for _, rule := range r.Rules {
			for _, b := range rule.Backends {
				if b.Problem != nil || rule.Problem != "" {
					b.Service = model.ServiceName{}
					b.Port = 0
				}
				shares = append(shares, model.Share{Service: b.Service, Port: b.Port, Weight: b.Weight})
			}
		}
		return r.Ref, shares
	}
	return route, nil
}
