package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// KubeProxySettings are kube-proxy's settings for the data path, with the meaning that they have in its iptables mode.
// A field with its zero value is not set.
type KubeProxySettings struct {
	ClusterCIDRs []netip.Prefix `json:"clusterCIDRs,omitempty"`
	// DetectLocal must be set when the settings come from kube-proxy, whose default is LocalByClusterCIDR. If neither
	// DetectLocal nor ClusterCIDRs is set, nothing is known about the cluster; see Node.PodTrafficSources.
	DetectLocal     DetectLocalMode   `json:"detectLocalMode,omitempty"`
	BridgeInterface string            `json:"podBridgeInterface,omitempty"`
	InterfacePrefix string            `json:"podInterfaceNamePrefix,omitempty"`
	NodePorts       NodePortAddresses `json:"nodePortAddresses,omitzero"`
	MasqueradeAll   *bool             `json:"masqueradeAll,omitempty"`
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

// ParseDetectLocalMode reads a value of --detect-local-mode. An empty text is the mode that is not set.
func ParseDetectLocalMode(s string) (DetectLocalMode, error) {
	switch m := DetectLocalMode(s); m {
	case "", LocalByClusterCIDR, LocalByNodeCIDR, LocalByBridge, LocalByInterfacePrefix:
		return m, nil
	}
	return "", fmt.Errorf("unknown mode %q; give %s, %s, %s or %s", s, LocalByClusterCIDR, LocalByNodeCIDR,
		LocalByBridge, LocalByInterfacePrefix)
}

// NodePortAddresses says which of a machine's addresses answer NodePorts. In a family without a range, all do.
type NodePortAddresses struct {
	Primary bool           `json:"primary,omitempty"` // the Node's first address of each family is a range too
	Ranges  []netip.Prefix `json:"ranges,omitempty"`
}

// ParseNodePortAddresses reads the values of --nodeport-addresses: ranges, and the words primary, localhost and all.
func ParseNodePortAddresses(values []string) (a NodePortAddresses, err error) {
	for _, v := range values {
		switch p, err := netip.ParsePrefix(v); {
		case v == "primary":
			a.Primary = true
		case v == "localhost":
			a.Ranges = append(a.Ranges, mustParsePrefixes("127.0.0.0/8", "::1/128")...)
		case v == "all":
			a.Ranges = append(a.Ranges, mustParsePrefixes("0.0.0.0/0", "::/0")...)
		case err != nil:
			return NodePortAddresses{},
				fmt.Errorf(`%q is neither "primary", "localhost", "all" nor a range such as 10.0.0.0/16`, v)
		default:
			a.Ranges = append(a.Ranges, p.Masked())
		}
	}
	return a, nil
}

// IncludesLoopback reports whether one of the ranges is that of the loopback. A range of all addresses does not count.
func (a NodePortAddresses) IncludesLoopback() bool {
	return slices.ContainsFunc(a.Ranges, func(p netip.Prefix) bool { return p.Addr().IsLoopback() })
}

// WithDefaults returns the settings with the fields of defaults in the place of those that are not set.
func (s KubeProxySettings) WithDefaults(defaults KubeProxySettings) KubeProxySettings {
	if len(s.ClusterCIDRs) == 0 {
		s.ClusterCIDRs = defaults.ClusterCIDRs
	}
	if !s.NodePorts.Primary && len(s.NodePorts.Ranges) == 0 {
		s.NodePorts = defaults.NodePorts
	}
	s.DetectLocal = cmp.Or(s.DetectLocal, defaults.DetectLocal)
	s.BridgeInterface = cmp.Or(s.BridgeInterface, defaults.BridgeInterface)
	s.InterfacePrefix = cmp.Or(s.InterfacePrefix, defaults.InterfacePrefix)
	s.MasqueradeAll = cmp.Or(s.MasqueradeAll, defaults.MasqueradeAll)
	s.RefuseExternalIPs = cmp.Or(s.RefuseExternalIPs, defaults.RefuseExternalIPs)
	return s
}

// maxInterfaceNameLength is the kernel's limit.
const maxInterfaceNameLength = 15

// Validate returns an error if the mode is unknown, or lacks the name that it needs.
func (s KubeProxySettings) Validate() error {
	if _, err := ParseDetectLocalMode(string(s.DetectLocal)); err != nil {
		return fmt.Errorf("read detect-local-mode: %w", err)
	}

	setting := "pod-bridge-interface"
	name := s.BridgeInterface
	if s.DetectLocal == LocalByInterfacePrefix {
		setting = "pod-interface-name-prefix"
		name = s.InterfacePrefix
	} else if s.DetectLocal != LocalByBridge {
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

// PodInterfacePrefix starts the name of each link to a pod of `minato up`. A digest fills the name up to the kernel's
// limit.
const PodInterfacePrefix = "pod"

// InterfaceMatcher selects network interfaces by name. The zero value selects none.
type InterfaceMatcher struct {
	Name   string
	Prefix bool // also those whose names start with Name
}

// PodTrafficSources says how the node recognizes connections from pods: by their source, or by the link at which they
// arrive. If nothing is known about the cluster, it takes the ranges of the Node for pods, but see
// MasqueradesClusterIPs.
func (n *Node) PodTrafficSources() ([]netip.Prefix, InterfaceMatcher) {
	s := n.Proxy
	switch {
	case s == nil, s.DetectLocal == LocalByNodeCIDR, s.DetectLocal == "" && len(s.ClusterCIDRs) == 0:
		return n.PodCIDRs, InterfaceMatcher{}
	case s.DetectLocal == LocalByBridge:
		name, wildcard := strings.CutSuffix(s.BridgeInterface, "+") // as iptables reads it
		return nil, InterfaceMatcher{name, wildcard}
	case s.DetectLocal == LocalByInterfacePrefix:
		return nil, InterfaceMatcher{s.InterfacePrefix, true}
	}
	return s.ClusterCIDRs, InterfaceMatcher{}
}

// MasqueradesClusterIPs reports whether the node masquerades connections of a scope to the ClusterIPs of a family.
// Replies to other clients than pods might not come back through the node. But a node that cannot be sure what a pod is
// masquerades nothing, because NetworkPolicies need the addresses of pods.
func (n *Node) MasqueradesClusterIPs(ipv6 bool, scope Scope) bool {
	s := n.Proxy
	switch {
	case s != nil && s.MasqueradeAll != nil && *s.MasqueradeAll:
		return true
	case s == nil || scope == Inside:
		return scope == Outside
	case s.DetectLocal == "" && len(s.ClusterCIDRs) == 0:
		return false
	}
	ranges, links := n.PodTrafficSources()
	return links != InterfaceMatcher{} ||
		slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Addr().Is6() == ipv6 })
}
