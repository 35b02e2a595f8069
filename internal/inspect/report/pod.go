package report

import (
	"net/netip"
	"slices"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
)

// The components that a pod can run, named as in `minato-agent --components`.
const (
	ComponentProxy        = "proxy"
	ComponentDNS          = "dns"
	ComponentLoadBalancer = "loadbalancer"
	ComponentIngress      = "ingress"
	// ComponentController does the cluster-wide work in place of the agents. It allocates addresses only if
	// ComponentLoadBalancer is enabled too.
	ComponentController = "controller"
)

// Pod is the status that an agent, a DNS pod or an Ingress pod reports about itself.
type Pod struct {
	Version           string    `json:"version"`
	Time              time.Time `json:"time"` // when the report was made; like all its times, by the pod's clock
	EnabledComponents []string  `json:"jobs"`
	// Serving is false while an agent is starting, or waiting to replace the old agent on its node. Revision and the
	// fields after it are then empty.
	Serving bool `json:"serving"`
	Standby bool `json:"standby,omitempty"` // a newer agent has taken over the node
	Leader  bool `json:"leader,omitempty"`
	// HasController is true if the agent does not take part in leader election, because a controller runs.
	HasController bool `json:"controlled,omitempty"`

	Problems []ComponentError `json:"problems,omitempty"`
	Warnings []ComponentError `json:"warnings,omitempty"` // these do not make the pod unhealthy

	Revision    uint64            `json:"revision"` // of the pod's own snapshot; not comparable between pods
	NumServices int               `json:"services"`
	Components  []ComponentStatus `json:"components,omitempty"`
	// SendsHeartbeats is false if there is no heartbeat key, or if the cluster is so large that it uses observers.
	SendsHeartbeats bool        `json:"sendsHeartbeats,omitempty"`
	Heartbeats      []Heartbeat `json:"heartbeats,omitempty"` // omits the agents that were never heard from
	// UsesObservers is true in a large cluster with a heartbeat key. Heartbeats then lists only the failed nodes, and
	// those that differ from OtherAgents.
	UsesObservers bool       `json:"usesObservers,omitempty"`
	OtherAgents   *Heartbeat `json:"otherAgents,omitempty"`
	// InDoubt is true if the agent has lost contact with half of the other agents, or more. StandsInFor and Yields then
	// list the addresses for which the LAN has corrected the election.
	InDoubt     bool         `json:"inDoubt,omitempty"`
	StandsInFor []netip.Addr `json:"standsInFor,omitempty"`
	Yields      []netip.Addr `json:"yields,omitempty"`
	// These are set only by the few agents that count the observers' votes.
	UnreachableAgents []string    `json:"unreachableAgents,omitempty"`
	VerdictHold       VerdictHold `json:"verdictHold,omitzero"`
	// Addresses are the load balancer addresses that this node is elected to announce. The leader's report has all
	// addresses of the cluster.
	Addresses []Address `json:"addresses,omitempty"`
	// Allocation is set only by the leader.
	Allocation Allocation `json:"allocation,omitzero"`
	// Sessions are the node's BGP sessions.
	Sessions []status.BGPSession `json:"sessions,omitempty"`
}

// Serves reports whether the pod is serving and has the component enabled. p may be nil.
func (p *Pod) Serves(component string) bool {
	return p != nil && p.Serving && slices.Contains(p.EnabledComponents, component)
}

// Faults lists the Problems, and the components that are not healthy.
func (p *Pod) Faults() []ComponentError {
	faults := slices.Clone(p.Problems)
	for _, c := range p.Components {
		if fault := c.Fault(p.Time); fault != "" {
			faults = append(faults, ComponentError{Node: c.Node, Part: c.Component, Error: fault})
		}
	}
	return faults
}

// Address is a load balancer address.
type Address struct {
	Address   netip.Addr `json:"address"`
	Services  []string   `json:"services"`
	Node      string     `json:"node,omitempty"` // the node elected to announce it
	Announced bool       `json:"announced"`      // the elected node's agent confirms that it announces it
	// MustBeAnnounced is true if minato is responsible for announcing the address and it has endpoints. Unadvertised is
	// true if no advertisement selects it.
	MustBeAnnounced    bool `json:"needed,omitempty"`
	LacksAdvertisement bool `json:"unadvertised,omitempty"`
	// Reason says why the address is not announced, or why clients may not reach it although it is.
	Reason string `json:"reason,omitempty"`
	// BGP is set if the address is meant to be advertised by BGP. Only the leader reports it.
	BGP *BGPRouting `json:"bgp,omitempty"`
}

// Problem says what does not work about the address, on the LAN or with BGP.
func (a Address) Problem() string {
	switch {
	case a.BGP == nil || a.BGP.BGPOnly || a.BGP.Reason == "":
		return a.Reason
	case a.Reason == "":
		return "BGP: " + a.BGP.Reason
	}
	return a.Reason + "; BGP: " + a.BGP.Reason
}

// BGPRouting says which nodes advertise an address by BGP.
type BGPRouting struct {
	// BGPOnly is true if the address does not use layer 2 announcements. Address.Announced and Address.Reason then
	// describe the BGP state.
	BGPOnly bool `json:"only,omitempty"`
	// Advertisers lists only the first few advertising nodes, to keep the report small in a large cluster.
	Advertisers        []AdvertisingNode `json:"entries,omitempty"`
	OmittedAdvertisers int               `json:"more,omitempty"` // the number of nodes left out of Entries
	// Advertised is true if a BGP session for the address is up. The CLI computes it from the reports of all agents,
	// because each agent knows only its own sessions.
	Advertised bool   `json:"advertised,omitempty"`
	Reason     string `json:"reason,omitempty"` // why it is not advertised
}

// AdvertisingNode is a node that is meant to advertise an address to peers.
type AdvertisingNode struct {
	Node  string   `json:"node"`
	Peers []string `json:"peers"`
	Down  bool     `json:"down,omitempty"` // all its sessions with Peers are down; set by the CLI
}

// The names of the /inspect/NAME requests about a node. Only an agent that runs the proxy component answers them.
const (
	InspectMachine = "machine" // returns a NodeNetwork
	// InspectKernel returns an explain.KernelState. Its parameters are scope, address, protocol, nodePort and client.
	InspectKernel  = "kernel"
	InspectListens = "listens" // returns whether a socket listens, given the parameters address and protocol
)

// InspectPools names the request for an agent's Pools. The answer is null unless the pools come from a ConfigMap, whose
// location only the agents know. Agents of 0.7 include BGP pools only with the parameter "bgp".
const InspectPools = "pools"

// Pools is the load balancer configuration that an agent uses.
type Pools struct {
	model.LoadBalancing
	// NodeLabels holds, for each node, the labels that the configuration's selectors use.
	NodeLabels map[string]map[string]string `json:"NodeLabels,omitempty"`
}

// NodeNetwork describes the network configuration of an agent's node.
type NodeNetwork struct {
	ProxySettings  model.KubeProxySettings `json:"proxy"`
	KubeProxyRules []string                `json:"kubeProxy,omitempty"` // where kube-proxy has rules
	// DisabledForwardingSysctls lists the IP forwarding sysctls that are off.
	DisabledForwardingSysctls []string `json:"notForwarded,omitempty"`
	// BlockingChains lists the nftables chains of other firewalls that drop forwarded packets.
	BlockingChains []string `json:"closedChains,omitempty"`
	// StrictRPFilterInterfaces lists the interfaces on which strict rp_filter drops clients from other subnets.
	StrictRPFilterInterfaces []string `json:"strictLinks,omitempty"`
	// ConntrackCount and ConntrackMax are the current and the maximum number of conntrack entries, or 0 if unknown.
	ConntrackCount int `json:"tracked"`
	ConntrackMax   int `json:"maxTracked"`
}

// EventEndOfFlows is the event type of the marker that ends a pod's list of flows. If the list is empty, the marker's
// Reason says why.
const EventEndOfFlows = "end of list"

// VerdictHold says why the observers of a large cluster give no verdicts on failed nodes.
type VerdictHold struct {
	Reason string   `json:"reason"`
	Nodes  []string `json:"nodes,omitempty"` // the nodes that cause it, if they are known
}
