package model

import "slices"

// maxDSRPorts bounds the time for which one Service delays others, because each port has its own buckets.
const maxDSRPorts = 64

// DSRBlocker says why the Service's own settings rule out direct server return. It is zero if they allow it.
func (s *Service) DSRBlocker() Finding {
	switch {
	case s.Type != TypeLoadBalancer || !s.Proxied:
		return SettingIgnored.Findingf("it is only for a Service of type LoadBalancer that minato proxies")
	case s.ExternalTrafficPolicy != Local && s.GatewayUID != "": // the policy follows from the listeners
		return SettingIgnored.Finding("the Gateway has only TCP and UDP listeners, which use the pods of all nodes anyway",
			"remove it from spec.infrastructure.annotations")
	case s.ExternalTrafficPolicy != Local:
		return SettingIgnored.Finding("externalTrafficPolicy is Cluster", "set it to Local")
	case s.SessionAffinity > 0:
		return SettingIgnored.Finding("session affinity needs all connections of a client on one node",
			"remove the annotation or the affinity")
	case len(s.Ports) > maxDSRPorts:
		return SettingIgnored.Findingf("it is only for Services with up to %d ports", maxDSRPorts)
	case !slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Protocol == TCP }):
		return SettingIgnored.Findingf("it is only for TCP ports")
	}
	return Finding{}
}

// PortSupportsDSR reports whether direct server return can apply to the port of a frontend.
func (s *Service) PortSupportsDSR(f Frontend) bool {
	return f.Protocol == TCP && !s.HasShares(f.PortName)
}

// AllPortsUseDSR reports whether the Service uses direct server return, and needs no pod on the announcing node.
func (s *Service) AllPortsUseDSR() bool {
	return s.DSR && !slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Protocol != TCP })
}
