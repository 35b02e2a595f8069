package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// KubeProxySettings holds the kube-proxy settings that affect the data path. They have the same meaning as in
// kube-proxy's iptables mode. A zero field is unset.
type KubeProxySettings struct {
	ClusterCIDRs []netip.Prefix `json:"clusterCIDRs,omitempty"`
	// DetectLocal says how to recognize traffic from pods. Code that reads kube-proxy's configuration must always set it,
	// by default to LocalByClusterCIDR. If both it and ClusterCIDRs are empty, the Node's pod CIDRs are used.
	DetectLocal       DetectLocalMode   `json:"detectLocalMode,omitempty"`
	BridgeInterface   string            `json:"podBridgeInterface,omitempty"`
	InterfacePrefix   string            `json:"podInterfaceNamePrefix,omitempty"`
	NodePortAddresses NodePortAddresses `json:"nodePortAddresses,omitzero"`
	MasqueradeAll     *bool             `json:"masqueradeAll,omitempty"`
	// RefuseExternalIPs is the opposite of the feature gate AllowServiceExternalIPs.
	RefuseExternalIPs *bool `json:"refuseExternalIPs,omitempty"`
}

// DetectLocalMode says how a node recognizes connections from pods.
type DetectLocalMode string

// The values of --detect-local-mode.
const (
	LocalByClusterCIDR     DetectLocalMode = "ClusterCIDR"
	LocalByNodeCIDR        DetectLocalMode = "NodeCIDR"
	LocalByBridge          DetectLocalMode = "BridgeInterface"
	LocalByInterfacePrefix DetectLocalMode = "InterfaceNamePrefix"
)

// ParseDetectLocalMode parses a value of --detect-local-mode. The empty string is valid, and leaves the mode unset.
func ParseDetectLocalMode(s string) (DetectLocalMode, error) {
	switch m := DetectLocalMode(s); m {
	case "", LocalByClusterCIDR, LocalByNodeCIDR, LocalByBridge, LocalByInterfacePrefix:
		return m, nil
	}
	return "", fmt.Errorf("unknown mode %q; give %s, %s, %s or %s", s, LocalByClusterCIDR, LocalByNodeCIDR,
		LocalByBridge, LocalByInterfacePrefix)
}

// NodePortAddresses says on which of a node's addresses NodePorts are open. If it has no range for an IP family, they
// are open on all addresses of that family.
type NodePortAddresses struct {
	Primary bool           `json:"primary,omitempty"` // include the Node's first address of each family
	Ranges  []netip.Prefix `json:"ranges,omitempty"`
}

// ParseNodePortAddresses parses the values of --nodeport-addresses. Each value is a CIDR, or one of the keywords
// primary, localhost and all.
func ParseNodePortAddresses(values []string) (NodePortAddresses, error) {
	var addrs NodePortAddresses
	for _, value := range values {
		switch value {
		case "primary":
			addrs.Primary = true
		case "localhost":
			addrs.Ranges = append(addrs.Ranges, mustParsePrefixes("127.0.0.0/8", "::1/128")...)
		case "all":
			addrs.Ranges = append(addrs.Ranges, mustParsePrefixes("0.0.0.0/0", "::/0")...)
		default:
			prefix, err := netip.ParsePrefix(value)
			if err != nil {
				return NodePortAddresses{},
					fmt.Errorf(`%q is neither "primary", "localhost", "all" nor a range such as 10.0.0.0/16`, value)
			}
			addrs.Ranges = append(addrs.Ranges, prefix.Masked())
		}
	}
	return addrs, nil
}

// IncludesLoopback reports whether one of the ranges is a loopback range. 0.0.0.0/0 and ::/0 do not count.
func (a NodePortAddresses) IncludesLoopback() bool {
	return slices.ContainsFunc(a.Ranges, func(p netip.Prefix) bool { return p.Addr().IsLoopback() })
}

// WithDefaults returns a copy of s in which unset fields are taken from defaults.
func (s KubeProxySettings) WithDefaults(defaults KubeProxySettings) KubeProxySettings {
	if len(s.ClusterCIDRs) == 0 {
		s.ClusterCIDRs = defaults.ClusterCIDRs
	}
	if !s.NodePortAddresses.Primary && len(s.NodePortAddresses.Ranges) == 0 {
		s.NodePortAddresses = defaults.NodePortAddresses
	}

	s.DetectLocal = cmp.Or(s.DetectLocal, defaults.DetectLocal)
	s.BridgeInterface = cmp.Or(s.BridgeInterface, defaults.BridgeInterface)
	s.InterfacePrefix = cmp.Or(s.InterfacePrefix, defaults.InterfacePrefix)
	s.MasqueradeAll = cmp.Or(s.MasqueradeAll, defaults.MasqueradeAll)
	s.RefuseExternalIPs = cmp.Or(s.RefuseExternalIPs, defaults.RefuseExternalIPs)
	return s
}

// maxInterfaceNameLength is the kernel's limit for the name of a network interface, in bytes.
const maxInterfaceNameLength = 15

// Validate returns an error if DetectLocal is unknown, or if it needs an interface name that is missing or invalid.
func (s KubeProxySettings) Validate() error {
	if _, err := ParseDetectLocalMode(string(s.DetectLocal)); err != nil {
		return fmt.Errorf("read detect-local-mode: %w", err)
	}

	var setting, name string
	switch s.DetectLocal {
	case LocalByBridge:
		setting = "pod-bridge-interface"
		name = s.BridgeInterface
	case LocalByInterfacePrefix:
		setting = "pod-interface-name-prefix"
		name = s.InterfacePrefix
	default:
		return nil
	}

	if name == "" {
		return fmt.Errorf("detect-local-mode %s needs %s", s.DetectLocal, setting)
	}
	if len(name) > maxInterfaceNameLength || strings.ContainsAny(name, "/:* \t\r\n\x00") {
		return fmt.Errorf("%s %q matches no interface: a name has at most %d bytes, and no spaces, /, : or *", setting,
			name, maxInterfaceNameLength)
	}
	return nil
}

// PodInterfacePrefix is the name prefix of the interfaces that `minato up` creates for pods. A hash fills the rest of
// the name, up to the kernel's limit.
const PodInterfacePrefix = "pod"

// InterfaceMatcher selects network interfaces by name. The zero value selects none.
type InterfaceMatcher struct {
	Name        string
	MatchPrefix bool // match every interface whose name starts with Name
}

// PodTrafficSources returns the source ranges or the incoming interfaces by which the node recognizes connections from
// pods. Without settings for that, it falls back to the Node's pod CIDRs.
func (n *Node) PodTrafficSources() ([]netip.Prefix, InterfaceMatcher) {
	settings := n.KubeProxy
	switch {
	case settings == nil, settings.DetectLocal == LocalByNodeCIDR, !settings.hasLocalDetection():
		return n.PodCIDRs, InterfaceMatcher{}
	case settings.DetectLocal == LocalByBridge:
		name, isWildcard := strings.CutSuffix(settings.BridgeInterface, "+") // a trailing + is the wildcard of iptables
		return nil, InterfaceMatcher{Name: name, MatchPrefix: isWildcard}
	case settings.DetectLocal == LocalByInterfacePrefix:
		return nil, InterfaceMatcher{Name: settings.InterfacePrefix, MatchPrefix: true}
	}
	return settings.ClusterCIDRs, InterfaceMatcher{}
}

// hasLocalDetection reports whether the settings say how to recognize connections from pods.
func (s *KubeProxySettings) hasLocalDetection() bool {
	return s.DetectLocal != "" || len(s.ClusterCIDRs) > 0
}

// MasqueradesClusterIPs reports whether the node masquerades connections to ClusterIPs of the given IP family, for
// clients in the given scope.
//
// Clients other than pods are masqueraded, so that the replies return through this node. If the node cannot tell which
// clients are pods, it masquerades none, because NetworkPolicies must see the pods' own addresses.
func (n *Node) MasqueradesClusterIPs(ipv6 bool, scope Scope) bool {
	settings := n.KubeProxy
	switch {
	case settings != nil && settings.MasqueradeAll != nil && *settings.MasqueradeAll:
		return true
	case settings == nil || scope == Inside:
		// Never masquerade the node's own pods. Without kube-proxy settings, masquerade all other clients.
		return scope == Outside
	case !settings.hasLocalDetection():
		return false // the node cannot tell pods from other clients
	}

	// The node can recognize pods by their interface, or by a pod range of this IP family.
	ranges, interfaces := n.PodTrafficSources()
	if interfaces != (InterfaceMatcher{}) {
		return true
	}
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Addr().Is6() == ipv6 })
}
