//go:build linux

package kubelet

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/kubernetes/pkg/apis/core/validation"
	"k8s.io/kubernetes/pkg/kubelet/network/dns"
)

// systemdResolvConf lists the upstream servers of systemd-resolved. kubeadm and k3s give this file to the kubelet.
const systemdResolvConf = "/run/systemd/resolve/resolv.conf"

// podDNSConfigurer generates the DNS settings of pods like the upstream kubelet, but only with name servers that a pod
// can reach. It rereads the host's files for each sandbox, because they change with the network.
type podDNSConfigurer struct {
	upstream         *dns.Configurer
	resolvedConfPath string // systemdResolvConf, except in tests
	clusterDNS       []netip.Addr
	nodeAddrs        []netip.Addr
	nodeIsHost       bool
	isUnsafeDomain   func(domain string) bool // Config.IsUnsafeSearchDomain; may be nil
}

// GetPodDNS returns the DNS settings of a pod. If the pod uses the host's name servers, they are replaced by servers
// that the pod can reach.
func (r podDNSConfigurer) GetPodDNS(ctx context.Context, pod *v1.Pod) (*cri.DNSConfig, error) {
	upstream := *r.upstream
	if _, err := os.Stat(upstream.ResolverConfig); errors.Is(err, fs.ErrNotExist) {
		upstream.ResolverConfig = os.DevNull // the path may be a symlink to a file that DHCP has not written yet
	}

	config, err := upstream.GetPodDNS(ctx, pod)
	if err != nil {
		return nil, err
	}

	config.Searches = slices.DeleteFunc(config.Searches, func(domain string) bool {
		isRequested := pod.Spec.DNSConfig != nil && slices.Contains(pod.Spec.DNSConfig.Searches, domain)
		return !isRequested && r.isUnsafeDomain != nil && r.isUnsafeDomain(domain)
	})

	policy := pod.Spec.DNSPolicy
	usesHostDNS := policy == v1.DNSDefault || (policy == v1.DNSClusterFirst && pod.Spec.HostNetwork)
	if !usesHostDNS {
		return config, nil
	}

	hostServers := readNameservers(upstream.ResolverConfig)
	if len(hostServers) > 0 && pod.Spec.HostNetwork && r.nodeIsHost {
		return config, nil // the pod shares the host's loopback, so it can reach all the host's servers
	}

	var servers []string
	for _, a := range r.reachableServers(hostServers) {
		servers = append(servers, a.String())
	}
	if podConfig := pod.Spec.DNSConfig; podConfig != nil {
		servers = append(servers, podConfig.Nameservers...)
	}

	// Replace the name servers that upstream chose. Drop duplicates, and respect the limit on their number.
	config.Servers = nil
	for _, s := range servers {
		if !slices.Contains(config.Servers, s) && len(config.Servers) < validation.MaxDNSNameservers {
			config.Servers = append(config.Servers, s)
		}
	}
	return config, nil
}

// reachableServers maps the host's name servers to servers that a pod can reach. The stub of systemd-resolved is
// replaced by its upstreams. Other loopback servers are replaced by the cluster DNS, which forwards queries from the
// host's network namespace.
func (r podDNSConfigurer) reachableServers(hostServers []netip.Addr) (servers []netip.Addr) {
	for _, a := range hostServers {
		var upstreams []netip.Addr
		if stub := a.String(); stub == "127.0.0.53" || stub == "127.0.0.54" {
			upstreams = readNameservers(r.resolvedConfPath)
			upstreams = slices.DeleteFunc(upstreams, func(a netip.Addr) bool { return !r.isRoutable(a) })
		}

		switch {
		case len(upstreams) > 0:
			servers = append(servers, upstreams...)
		case a.IsLoopback() || a.IsUnspecified():
			servers = append(servers, r.clusterDNS...)
		case r.isRoutable(a):
			servers = append(servers, a)
		}
	}

	if len(servers) == 0 {
		return r.clusterDNS
	}
	return servers
}

// isRoutable reports whether a pod has a route to an address. Link-local IPv4 addresses count, because cloud providers
// put their resolvers there.
func (r podDNSConfigurer) isRoutable(a netip.Addr) bool {
	unicast := a.IsGlobalUnicast() || (a.Is4() && a.IsLinkLocalUnicast())
	sameFamily := func(nodeAddr netip.Addr) bool { return nodeAddr.Is4() == a.Is4() }
	return unicast && slices.ContainsFunc(r.nodeAddrs, sameFamily)
}

// readNameservers returns the servers in a resolv.conf; none if it cannot be read.
func readNameservers(file string) (servers []netip.Addr) {
	data, _ := os.ReadFile(file)
	for line := range strings.Lines(strings.TrimPrefix(string(data), "\ufeff")) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" {
			if a, err := netip.ParseAddr(f[1]); err == nil {
				servers = append(servers, a.Unmap())
			}
		}
	}
	return servers
}
