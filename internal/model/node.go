package model

import (
	"net/netip"
	"slices"
)

// Node is one node of the cluster.
type Node struct {
	Name string `json:"Name"`
	// Netns is the mount point of the node's network namespace, or empty for the host's namespace. It is known only for
	// nodes that run on this machine.
	Netns string       `json:"Netns"`
	Addrs []netip.Addr `json:"Addrs"` // node addresses, primary first
	// ExternalAddrs lists the node's ExternalIPs that are not in Addrs. A router may translate them, so they need not be
	// assigned to any interface.
	ExternalAddrs []netip.Addr   `json:"External"`
	PodCIDRs      []netip.Prefix `json:"PodCIDRs"`
	// NodePorts are the address ranges that serve NodePorts. If an IP family has no range, all its addresses serve them
	// (k8s.io/kubernetes/pkg/proxy/util/nodeport_addresses.go).
	NodePorts []netip.Prefix `json:"NodePorts"`
	// KubeProxy holds kube-proxy's settings, which override NodePorts. It is set only in Snapshot.Node, for the node on
	// which minato-agent runs.
	KubeProxy *KubeProxySettings `json:"Proxy"`
	Zone      string             `json:"Zone"`
	Labels    map[string]string  `json:"Labels"` // only the labels that advertisements and BGP peers select on
	Ready     bool               `json:"Ready"`
	// ReadyUnknown is true if the node has the condition Ready=Unknown, which means that its kubelet has stopped
	// reporting.
	ReadyUnknown bool `json:"Unknown"`
	// NoLoadBalancers is true if the node has the label node.kubernetes.io/exclude-from-external-load-balancers.
	NoLoadBalancers bool `json:"NoLoadBalancers"`
	NoNetwork       bool `json:"NoNetwork"` // the condition NetworkUnavailable
	// Terminating is true if the node is being deleted, or if the cluster autoscaler is about to delete it (taint
	// ToBeDeletedByClusterAutoscaler). Existing connections continue, but load balancers should send new ones elsewhere
	// (KEP-3836).
	Terminating bool `json:"Leaving"`
}

// Addr returns the node's first address of the given IP family, or the zero Addr if there is none.
func (n *Node) Addr(ipv6 bool) netip.Addr {
	for _, a := range n.Addrs {
		if a.Is6() == ipv6 {
			return a
		}
	}
	return netip.Addr{}
}

// NodePortAddrs returns the addresses of the given IP family at which the node serves NodePorts.
func (n *Node) NodePortAddrs(ipv6 bool) (addrs []netip.Addr) {
	for _, a := range n.Addrs {
		if a.Is6() == ipv6 && n.ServesNodePortsAt(a) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// NodePortRanges returns the address ranges that serve NodePorts. If an IP family has no range, all its addresses serve
// them.
func (n *Node) NodePortRanges() []netip.Prefix {
	if n.KubeProxy == nil {
		return n.NodePorts
	}
	if !n.KubeProxy.NodePorts.Primary {
		return n.KubeProxy.NodePorts.Ranges
	}

	ranges := slices.Clone(n.KubeProxy.NodePorts.Ranges)
	for _, primary := range []netip.Addr{n.Addr(false), n.Addr(true)} {
		// As in kube-proxy, a family without a primary address serves NodePorts at all addresses.
		if primary.IsValid() {
			ranges = append(ranges, netip.PrefixFrom(primary, primary.BitLen()))
		}
	}
	return ranges
}

// ServesNodePortsAt reports whether the node serves NodePorts at addr, which is one of its addresses.
func (n *Node) ServesNodePortsAt(addr netip.Addr) bool {
	familyHasRange := false
	for _, prefix := range n.NodePortRanges() {
		if prefix.Contains(addr) {
			return true
		}
		if prefix.Addr().Is6() == addr.Is6() {
			familyHasRange = true
		}
	}
	return !familyHasRange
}

// IsLocal reports whether a packet from addr comes from this node or from one of its pods.
func (n *Node) IsLocal(addr netip.Addr) bool {
	if addr.IsLoopback() {
		return true
	}
	for _, nodeAddr := range n.Addrs {
		if nodeAddr == addr {
			return true
		}
	}
	for _, p := range n.PodCIDRs {
		if p.Contains(addr) {
			return true
		}
	}
	return false
}

// Peer is an agent as seen through the heartbeats that agents exchange. A node's own agent is a Peer too.
type Peer struct {
	NodeName    string
	State       PeerState
	Interfaces  *LANInterfaces // nil unless an interface is down and all agents know it
	SupportsDSR bool           // the node has the rules for direct server return, or installs them on demand
	// ElectionV2 is true if the agent implements the election rules for shared addresses and for announcers without a
	// local pod.
	ElectionV2 bool
	// SeenAllPeers is true if the agent has received heartbeats from every other agent, and all running agents support
	// ElectionV2.
	SeenAllPeers bool
}

// PeerState is the health of an agent. It decides whether the agent may announce addresses.
type PeerState uint8

// The states of a peer.
const (
	PeerHealthy     PeerState = iota // heartbeats arrive
	PeerNew                          // heartbeats have started only recently
	PeerPartitioned                  // the agent gets no heartbeats from most other agents
	PeerDead                         // heartbeats have stopped
	PeerStopped                      // only the agent is down: its node reports that, or stays Ready without heartbeats
)
