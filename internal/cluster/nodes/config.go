//go:build linux

// Package nodes creates the network of a cluster on one machine: the virtual nodes of an instance, the LAN that
// connects them, their connection to the outside, and the links of pods.
//
// Every node is a network namespace. A bridge in a namespace of its own connects the nodes, and the host has one link
// to the bridge. The kernel holds the state: Up compares it with a Config and repairs the differences. Only changes
// that have to be undone on the host are recorded, in a journal, before they are made.
//
// The package runs no pods, knows no Kubernetes objects and programs no Services. Its files, in reading order:
//
//	config.go                           the desired network
//	network.go, preflight.go            Up, Delete and Preflight
//	reconcile.go, changes.go            reconcile the host while the instance runs
//	journal.go, namespaces.go           what belongs to the instance, even after a crash
//	lan.go                              the bridge, and the links of the host and the nodes to it
//	node.go                             a node's addresses, routes and SNAT
//	attach.go, addresses.go             the interfaces and addresses of pods
//	hostports.go                        hostPorts
//	boundary.go                         which packets pass between the cluster and the rest of the machine
//	host.go, filter.go, firewall.go     the machine's routes, its packet filter, and other programs' firewalls
//	blocking.go, probe.go               find the firewalls that block cluster traffic
//	ingress.go, firewalld.go            blocked Ingress ports; the commands that open firewalld
//	mss.go                              MSS clamping
//	forwarding.go, repairforwarding.go  the sysctls for IP forwarding
//	hostnode.go, machine.go             a Host node: the machine itself is the node
//	ranges.go                           whether the machine already uses the cluster's ranges
//	defaultroutes.go, overlaps.go       which routes are default routes, and which networks the ranges hide
//	serviceranges.go, rangeguard.go     the ClusterIPs in use, and the rules that guard the ranges
//	policyrouting.go                    keeps the cluster reachable beside the policy routing of a VPN
//	query.go                            lookups for `minato explain`
//	netlink.go, veth.go, sysctl.go      interfaces, addresses, routes and sysctls of any namespace
//	tables.go, match.go, names.go       nftables tables, the parts of their rules, and all names
package nodes

import (
	"errors"
	"log/slog"
	"net/netip"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Config describes the network of an instance. This package neither validates nor modifies it; the caller validates it
// with instance.Config.Complete.
type Config struct {
	Name        string   // the instance's name, which prefixes its namespaces
	StateDir    string   // the directory for the journal; must exist for Up
	HostNetns   netns.NS // the host's namespace; the zero value is the process's own
	Nodes       []Node   // with unique names and addresses
	Families    []Family // one per IP family, IPv4 first
	HostPorts   []uint16 // TCP ports served on the host's address, to be opened in the host's firewall
	DNSZonePort uint16   // the port on which the host answers other machines' DNS queries; 0: none
	LANAccess   bool     // other machines may connect to the cluster too, not only the host
	Log         *slog.Logger
	// DataPath lists the tables and addresses that the Service data path adds to the host, so that Delete can remove them.
	// It applies only if the host is the node.
	DataPath DataPath
	// RangesFixed is true for an existing cluster, whose CIDRs can no longer change. If they overlap a network of the
	// host, Up still succeeds, and FindOverlaps reports the overlap.
	RangesFixed bool
	// Resolvers are DNS servers that the host still has to reach if their addresses are in the pod or Service range.
	Resolvers []netip.Addr
	// PolicyDenies, optional, reports whether a NetworkPolicy may deny a TCP connection from pod to the given address.
	PolicyDenies func(pod netip.Addr, to netip.AddrPort) bool
}

// DataPath lists the nftables tables and the loopback addresses that the Service data path adds to its node.
type DataPath struct {
	Tables []string     `json:"tables,omitempty"`
	Addrs  []netip.Addr `json:"addrs,omitempty"`
}

// Family holds the ranges of one IP family.
type Family struct {
	NodeCIDR    netip.Prefix // the nodes' subnet; with a Host node, the machine's existing subnet
	PodCIDR     netip.Prefix // the range of all pods
	ServiceCIDR netip.Prefix // the range of ClusterIPs
	HostAddr    netip.Addr   // the host's address on the LAN and the nodes' gateway; not used with a Host node
}

func (f Family) isIPv6() bool { return f.PodCIDR.Addr().Is6() }

func (f Family) nftFamily() nfnl.Family { return nfnl.FamilyOf(f.PodCIDR.Addr()) }

// Node configures one node. Addrs and PodCIDRs have one entry per IP family, in the order of Config.Families.
type Node struct {
	Name         string
	Addrs        []netip.Addr
	PodCIDRs     []netip.Prefix
	IsHost       bool // the node is the host's namespace itself; then it is the only node
	Disconnected bool // its link to the LAN is down, see Network.SetConnected
}

// ErrRangeInUse marks errors of Up about a range that the host already uses for something else.
var ErrRangeInUse = errors.New("range in use")

// usesHostNode reports whether the instance's node is the host itself.
func (c Config) usesHostNode() bool { return len(c.Nodes) == 1 && c.Nodes[0].IsHost }
