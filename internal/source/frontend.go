package source

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// parseLoadBalancerStatus reads status.loadBalancer.ingress, and returns the addresses that nodes answer for. An address with
// ipMode Proxy has a machine of its own in front (KEP-1860), and nodes cannot answer for a host name.
func parseLoadBalancerStatus(svc *model.Service, entries []corev1.LoadBalancerIngress, warnings *model.Warnings) []netip.Addr {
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
		vip := entry.IPMode == nil || *entry.IPMode == corev1.LoadBalancerIPModeVIP
		if vip && checkExternalAddr(svc, "load balancer address", addr, warnings) {
			vips = append(vips, addr)
		}
	}
	return vips
}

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

// checkExternalAddr reports whether a Service can have an external address. It refuses addresses with a meaning on one machine
// only, and those of an IP family that the Service does not have: IPv4 backends never serve an IPv6 frontend.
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

func hasClusterIPFamily(svc *model.Service, ipv6 bool) bool {
	return slices.ContainsFunc(svc.ClusterIPs, func(a netip.Addr) bool { return a.Is6() == ipv6 })
}

// buildFrontends lists the addresses of a proxied Service, each once. An address of both a load balancer and an externalIP
// counts as the load balancer's, so that loadBalancerSourceRanges apply to it.
func buildFrontends(svc *model.Service, balancers, externals []netip.Addr) []model.Frontend {
	var out []model.Frontend
	seen := map[claim]bool{}
	for _, p := range svc.Ports {
		add := func(kind model.FrontendKind, a netip.Addr, port uint16) {
			f := model.Frontend{Addr: netip.AddrPortFrom(a, port), Protocol: p.Protocol, Kind: kind, PortName: p.Name}
			if k := (claim{f.Addr, f.Protocol}); !seen[k] {
				seen[k] = true
				out = append(out, f)
			}
		}

		for _, a := range svc.ClusterIPs {
			add(model.ClusterIP, a, p.Port)
		}

		if p.NodePort != 0 && hasClusterIPFamily(svc, false) {
			add(model.NodePort, netip.IPv4Unspecified(), p.NodePort)
		}
		if p.NodePort != 0 && hasClusterIPFamily(svc, true) {
			add(model.NodePort, netip.IPv6Unspecified(), p.NodePort)
		}

		for _, a := range balancers {
			add(model.LoadBalancer, a, p.Port)
		}

		for _, a := range externals {
			add(model.ExternalIP, a, p.Port)
		}
	}
	return out
}
