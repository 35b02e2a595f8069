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
	usesClusterDNS bool // it asks the cluster's DNS
	search         []string
	ndots          int
	reason         string // reason for unusual settings
	advice         string // how to use the cluster's DNS, if it is not used
}

func (r resolver) String() string {
	s := cmp.Or(model.PrefixIfNotEmpty("search ", strings.Join(r.search, " ")), "no search path")
	if r.ndots != defaultNdots {
		s += ", names with fewer than " + plural.Count(r.ndots, "dot")
	}
	if r.reason != "" {
		s += " (" + r.reason + ")"
	}
	return s
}

// typicalDNSAddrPattern matches the addresses that installers give to the cluster's DNS. Manifests do not have the real one.
var typicalDNSAddrPattern = regexp.MustCompile(`^(10|100|172)\.\d+\.0\.(2|3|10)$|^fd.*::(a|10)$`)

// UsesClusterDNS reports whether an origin sends its queries to the cluster's DNS.
func UsesClusterDNS(w *explain.World, o explain.Origin) bool {
	return resolverForOrigin(w, o).usesClusterDNS
}

// resolverForOrigin follows the kubelet's rules for a pod's resolv.conf (pkg/kubelet/network/dns). Nodes and machines outside
// the cluster do not use the cluster's DNS.
func resolverForOrigin(w *explain.World, o explain.Origin) resolver {
	pod := o.Pod
	if pod == nil {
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
			ndots:  1,
			reason: "dnsPolicy None: dnsConfig alone counts",
			advice: "leave dnsPolicy out, or put the cluster's DNS into dnsConfig.nameservers",
		}
		if s := w.Snapshot.Service(w.DNSService); s != nil {
			r.usesClusterDNS = slices.ContainsFunc(pod.Nameservers, func(text string) bool {
				a, _ := netip.ParseAddr(text)
				return slices.Contains(s.ClusterIPs, a) || (w.FromManifests && typicalDNSAddrPattern.MatchString(text)) ||
					(w.APIOnly && a.IsLinkLocalUnicast()) // NodeLocal DNSCache
			})
		}
	case policy == "Default":
		r = resolver{
			ndots:  1,
			search: w.NodeSearchPath,
			reason: "dnsPolicy Default: as the node",
			advice: "set dnsPolicy: ClusterFirst",
		}
	case pod.HostNetwork && policy != "ClusterFirstWithHostNet":
		r = resolver{
			ndots:  1,
			search: w.NodeSearchPath,
			reason: "hostNetwork, and dnsPolicy " + policy + ": as the node",
			advice: "set dnsPolicy: ClusterFirstWithHostNet",
		}
	default:
		r.search = append([]string{o.Namespace + ".svc." + w.Zone.Domain, "svc." + w.Zone.Domain, w.Zone.Domain},
			w.NodeSearchPath...)
	}

	r.search = appendSearchDomains(r.search, pod.Searches)
	if pod.Ndots != nil {
		r.ndots = *pod.Ndots
	}
	return r
}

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

// candidateNames lists the fully qualified names in the order in which resolvers try them.
func (r resolver) candidateNames(name string) []string {
	if absolute, ok := strings.CutSuffix(name, "."); ok {
		return []string{absolute}
	}
	var names []string
	for _, suffix := range r.search {
		names = append(names, strings.TrimSuffix(name+"."+suffix, "."))
	}
	if strings.Count(name, ".") >= r.ndots {
		return slices.Insert(names, 0, name)
	}
	return append(names, name)
}

// lookupHostsFile looks up a name in the hosts file of an origin, which comes before DNS. A pod's file is as the kubelet writes
// it (pkg/kubelet/kubelet_pods.go). why says where the entry comes from.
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

	own := cmp.Or(p.Hostname, p.Name)
	if full := own + "." + w.ServiceFQDN(model.ServiceName{Namespace: p.Namespace, Name: p.Subdomain}); !p.HostNetwork &&
		(name == own || (name == full && p.Subdomain != "")) {
		return []netip.Addr{p.Addr}, "the pod's own name"
	}
	return p.HostAliases[name], "hostAliases of the pod"
}
