package source

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// parseLoadBalancerStatus copies status.loadBalancer.ingress into svc, and returns the addresses that nodes must serve.
// These exclude host names, and addresses with ipMode Proxy, which an external proxy serves (KEP-1860).
func parseLoadBalancerStatus(
	svc *model.Service, entries []corev1.LoadBalancerIngress, warnings *model.Warnings,
) []netip.Addr {
	var vips []netip.Addr
	for _, entry := range entries {
		if entry.Hostname != "" {
			svc.LoadBalancerHosts = append(svc.LoadBalancerHosts, entry.Hostname)
		}
		if entry.IP == "" {
			continue
		}

		addr, ok := parseAddr(entry.IP)
		if !ok {
			warnings.Addf("load balancer address %q is not an address", entry.IP)
			continue
		}

		svc.LoadBalancerAddrs = append(svc.LoadBalancerAddrs, addr)
		isVIP := entry.IPMode == nil || *entry.IPMode == corev1.LoadBalancerIPModeVIP
		if isVIP && checkExternalAddr(svc, "load balancer address", addr, warnings) {
			vips = append(vips, addr)
		}
	}
	return vips
}

// parseExternalIPs returns the usable addresses in spec.externalIPs, and adds a warning for each of the others.
func parseExternalIPs(svc *model.Service, ips []string, warnings *model.Warnings) []netip.Addr {
	var addrs []netip.Addr
	for _, ip := range ips {
		addr, ok := parseAddr(ip)
		if !ok {
			warnings.Addf("externalIP %q is not an address", ip)
			continue
		}
		if checkExternalAddr(svc, "externalIP", addr, warnings) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// checkExternalAddr reports whether a Service can use an external address, and adds a warning if it cannot. It rejects
// addresses that only have local meaning, such as loopback. It also rejects an IP family that the Service lacks,
// because IPv4 backends never serve an IPv6 frontend.
func checkExternalAddr(svc *model.Service, field string, addr netip.Addr, warnings *model.Warnings) bool {
	if reason := unusableAddrReason(addr); reason != "" {
		warnings.Addf("%s %s cannot be used, because it is %s", field, addr, reason)
		return false
	}
	if len(svc.ClusterIPs) > 0 && !hasClusterIPFamily(svc, addr.Is6()) {
		warnings.Addf("%s %s cannot be used, because the Service has no clusterIP of that family", field, addr)
		return false
	}
	return true
}

// hasClusterIPFamily reports whether svc has a ClusterIP of the given IP family.
func hasClusterIPFamily(svc *model.Service, ipv6 bool) bool {
	return slices.ContainsFunc(svc.ClusterIPs, func(a netip.Addr) bool { return a.Is6() == ipv6 })
}

// buildFrontends returns the frontends of a proxied Service, without duplicates. An address that is both a load
// balancer address and an externalIP counts as the former, so that source ranges always apply to it.
func buildFrontends(svc *model.Service, loadBalancerIPs, externalIPs []netip.Addr) []model.Frontend {
	const ipv4, ipv6 = false, true

	var frontends []model.Frontend
	seen := map[claim]bool{}
	for _, port := range svc.Ports {
		add := func(kind model.FrontendKind, addr netip.Addr, number uint16) {
			c := claim{netip.AddrPortFrom(addr, number), port.Protocol}
			if !seen[c] {
				seen[c] = true
				frontends = append(frontends, model.Frontend{Addr: c.addr, Protocol: c.protocol, Kind: kind, PortName: port.Name})
			}
		}

		for _, addr := range svc.ClusterIPs {
			add(model.ClusterIP, addr, port.Port)
		}

		// A NodePort is represented by the unspecified address of its IP family.
		if port.NodePort != 0 && hasClusterIPFamily(svc, ipv4) {
			add(model.NodePort, netip.IPv4Unspecified(), port.NodePort)
		}
		if port.NodePort != 0 && hasClusterIPFamily(svc, ipv6) {
			add(model.NodePort, netip.IPv6Unspecified(), port.NodePort)
		}

		for _, addr := range loadBalancerIPs {
			add(model.LoadBalancer, addr, port.Port)
		}
		for _, addr := range externalIPs {
			add(model.ExternalIP, addr, port.Port)
		}
	}
	return frontends
}
