package lookup

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// defaultNdots is the value in every pod's resolv.conf: names with fewer dots are first tried with the search path.
const defaultNdots = 5

// resolver holds the settings of an origin's resolv.conf.
type resolver struct {
	usesClusterDNS   bool
	searchDomains    []string
	ndots            int
	nonDefaultReason string
	clusterDNSAdvice string // how to make the client use the cluster's DNS, if it does not
}

func (r resolver) String() string {
	s := cmp.Or(model.PrefixIfNotEmpty("search ", strings.Join(r.searchDomains, " ")), "no search path")
	if r.ndots != defaultNdots {
		s += ", names with fewer than " + plural.Count(r.ndots, "dot")
	}
	if r.nonDefaultReason != "" {
		s += " (" + r.nonDefaultReason + ")"
	}
	return s
}

// typicalDNSAddrPattern matches the addresses that installers usually give to the cluster's DNS Service. Manifests do
// not contain the real address.
var typicalDNSAddrPattern = regexp.MustCompile(`^(10|100|172)\.\d+\.0\.(2|3|10)$|^fd.*::(a|10)$`)

// UsesClusterDNS reports whether an origin sends its queries to the cluster's DNS.
func UsesClusterDNS(w *explain.World, o explain.Origin) bool {
	return resolverForOrigin(w, o).usesClusterDNS
}

// resolverForOrigin returns the resolver settings of an origin. For a pod, it follows the kubelet's rules for
// resolv.conf (pkg/kubelet/network/dns). Nodes and external machines do not use the cluster's DNS.
func resolverForOrigin(w *explain.World, o explain.Origin) resolver {
	pod := o.Pod
	if pod == nil {
		// The user named no specific pod, so assume the default DNS settings.
		pod = &model.Pod{DNSPolicy: "ClusterFirst"}
		if o.Kind != explain.FromPod {
			return resolver{}
		}
	}

	policy := pod.DNSPolicy
	r := resolver{usesClusterDNS: true, ndots: defaultNdots}
	switch {
	case policy == "None":
		r = resolver{
			ndots:            1,
			nonDefaultReason: "dnsPolicy None: dnsConfig alone counts",
			clusterDNSAdvice: "leave dnsPolicy out, or put the cluster's DNS into dnsConfig.nameservers",
		}
		// The pod uses the cluster's DNS only if dnsConfig lists its address.
		if s := w.Snapshot.Service(w.DNSService); s != nil {
			r.usesClusterDNS = slices.ContainsFunc(pod.Nameservers, func(text string) bool {
				a, _ := netip.ParseAddr(text)
				return slices.Contains(s.ClusterIPs, a) || (w.FromManifests && typicalDNSAddrPattern.MatchString(text)) ||
					(w.APIOnly && a.IsLinkLocalUnicast()) // NodeLocal DNSCache
			})
		}
	case policy == "Default":
		r = resolver{
			ndots:            1,
			searchDomains:    w.NodeSearchPath,
			nonDefaultReason: "dnsPolicy Default: as the node",
			clusterDNSAdvice: "set dnsPolicy: ClusterFirst",
		}
	case pod.HostNetwork && policy != "ClusterFirstWithHostNet":
		r = resolver{
			ndots:            1,
			searchDomains:    w.NodeSearchPath,
			nonDefaultReason: "hostNetwork, and dnsPolicy " + policy + ": as the node",
			clusterDNSAdvice: "set dnsPolicy: ClusterFirstWithHostNet",
		}
	default:
		r.searchDomains = append([]string{o.Namespace + ".svc." + w.Zone.Domain, "svc." + w.Zone.Domain, w.Zone.Domain},
			w.NodeSearchPath...)
	}

	r.searchDomains = appendSearchDomains(r.searchDomains, pod.Searches)
	if pod.Ndots != nil {
		r.ndots = *pod.Ndots
	}
	return r
}

// appendSearchDomains returns a copy of domains with the extra ones appended, without trailing dots or duplicates.
func appendSearchDomains(domains, extra []string) []string {
	domains = slices.Clone(domains)
	for _, s := range extra {
		s = strings.TrimSuffix(s, ".")
		if !slices.Contains(domains, s) {
			domains = append(domains, s)
		}
	}
	return domains
}

// candidateNames returns the fully qualified names that the resolver tries for name, in order.
func (r resolver) candidateNames(name string) []string {
	if absolute, ok := strings.CutSuffix(name, "."); ok {
		return []string{absolute}
	}

	var names []string
	for _, suffix := range r.searchDomains {
		names = append(names, strings.TrimSuffix(name+"."+suffix, "."))
	}
	if strings.Count(name, ".") >= r.ndots {
		return slices.Insert(names, 0, name)
	}
	return append(names, name)
}

// lookupHostsFile looks up a name in the origin's hosts file, which takes precedence over DNS. For a pod, it models the
// file that the kubelet writes (pkg/kubelet/kubelet_pods.go). source says where the entry comes from.
func lookupHostsFile(w *explain.World, o explain.Origin, name string) (addrs []netip.Addr, source string) {
	switch name {
	case "localhost":
		return []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}, "the client itself"
	case "ip6-localhost", "ip6-loopback":
		return []netip.Addr{netip.IPv6Loopback()}, "the client itself"
	}

	p := o.Pod
	if p == nil {
		return nil, ""
	}

	hostname := cmp.Or(p.Hostname, p.Name)
	fqdn := hostname + "." + w.ServiceFQDN(model.ServiceName{Namespace: p.Namespace, Name: p.Subdomain})
	isOwnName := name == hostname || (name == fqdn && p.Subdomain != "")
	if isOwnName && !p.HostNetwork {
		return []netip.Addr{p.Addr}, "the pod's own name"
	}
	return p.HostAliases[name], "hostAliases of the pod"
}
