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

// resolvedConf lists the upstream servers of systemd-resolved. kubeadm and k3s give this file to the kubelet.
const resolvedConf = "/run/systemd/resolve/resolv.conf"

// podResolvers makes the resolv.conf of pods as upstream's kubelet does, but with name servers that a pod can reach.
// It reads the files of the host for each sandbox, because they change with the network.
type podResolvers struct {
	upstream   *dns.Configurer
	resolved   string // see resolvedConf
	cluster    []netip.Addr
	node       []netip.Addr
	nodeIsHost bool
}

// GetPodDNS returns the DNS settings of a pod.
func (r podResolvers) GetPodDNS(ctx context.Context, pod *v1.Pod) (*cri.DNSConfig, error) {
	upstream := *r.upstream
	if _, err := os.Stat(upstream.ResolverConfig); errors.Is(err, fs.ErrNotExist) {
		upstream.ResolverConfig = os.DevNull // a link to a file that DHCP has not written yet
	}

	config, err := upstream.GetPodDNS(ctx, pod)
	asNode := pod.Spec.DNSPolicy == v1.DNSDefault || (pod.Spec.DNSPolicy == v1.DNSClusterFirst && pod.Spec.HostNetwork)
	if err != nil || !asNode {
		return config, err
	}

	host := nameservers(upstream.ResolverConfig)
	if len(host) > 0 && pod.Spec.HostNetwork && r.nodeIsHost {
		return config, nil // the pod shares the loopback of the host
	}

	var servers []string
	for _, a := range r.reachable(host) {
		servers = append(servers, a.String())
	}

	if own := pod.Spec.DNSConfig; own != nil {
		servers = append(servers, own.Nameservers...)
	}

	config.Servers = nil
	for _, s := range servers {
		if !slices.Contains(config.Servers, s) && len(config.Servers) < validation.MaxDNSNameservers {
			config.Servers = append(config.Servers, s)
		}
	}
	return config, nil
}

// reachable returns the servers that stand for those of the host in a pod. The cluster's DNS stands for a server on
// the loopback, because it forwards queries from the host's namespace.
func (r podResolvers) reachable(host []netip.Addr) (all []netip.Addr) {
	for _, a := range host {
		var behind []netip.Addr
		if stub := a.String(); stub == "127.0.0.53" || stub == "127.0.0.54" {
			behind = slices.DeleteFunc(nameservers(r.resolved), func(a netip.Addr) bool { return !r.routed(a) })
		}
		switch {
		case len(behind) > 0:
			all = append(all, behind...)
		case a.IsLoopback() || a.IsUnspecified():
			all = append(all, r.cluster...)
		case r.routed(a):
			all = append(all, a)
		}
	}

	if len(all) == 0 {
		return r.cluster
	}
	return all
}

// routed reports whether a pod has a route to an address. Clouds have resolvers at link-local IPv4 addresses.
func (r podResolvers) routed(a netip.Addr) bool {
	return (a.IsGlobalUnicast() || (a.Is4() && a.IsLinkLocalUnicast())) &&
		slices.ContainsFunc(r.node, func(own netip.Addr) bool { return own.Is4() == a.Is4() })
}

// nameservers returns the servers in a resolv.conf; none if it cannot be read.
func nameservers(file string) (all []netip.Addr) {
	data, _ := os.ReadFile(file)
	for line := range strings.Lines(strings.TrimPrefix(string(data), "\ufeff")) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" {
			if a, err := netip.ParseAddr(f[1]); err == nil {
				all = append(all, a.Unmap())
			}
		}
	}
	return all
}
