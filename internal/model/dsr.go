package model

import "slices"

// maxDSRPorts is the most ports that a Service with direct server return may have. Each port needs its own hash buckets
// in the kernel, so a Service with more ports would take too long to program.
const maxDSRPorts = 64

// DSRBlocker returns a Finding that says which of the Service's settings rules out direct server return. It returns the
// zero Finding if the settings allow it.
func (s *Service) DSRBlocker() Finding {
	switch {
	case s.Type != TypeLoadBalancer || !s.Proxied:
		return SettingIgnored.Findingf("it is only for a Service of type LoadBalancer that minato proxies")
	case s.ExternalTrafficPolicy != Local && s.GatewayUID != "": // a Gateway's user cannot set the policy directly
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

// AllPortsUseDSR reports whether all ports of the Service use direct server return. The announcing node then needs no
// local pod.
func (s *Service) AllPortsUseDSR() bool {
	return s.DSR && !slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Protocol != TCP })
}
