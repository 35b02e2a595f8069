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
	// ComponentController takes over the cluster-wide work from the agents. Together with ComponentLoadBalancer, it
	// allocates addresses.
	ComponentController = "controller"
)

// Pod is the status that an agent, a DNS pod or an Ingress pod reports about itself.
type Pod struct {
	Version           string    `json:"version"`
	Time              time.Time `json:"time"` // by the pod's clock, as are the times of Components
	EnabledComponents []string  `json:"jobs"`
	// Serving is false while an agent starts or waits for another agent on its node. The fields from Revision on are
	// empty then.
	Serving bool `json:"serving"`
	Standby bool `json:"standby,omitempty"` // a newer agent has taken over the node
	Leader  bool `json:"leader,omitempty"`
	// HasController is true if the agent does not take part in leader election, because a controller runs.
	HasController bool `json:"controlled,omitempty"`

	Problems []ComponentError `json:"problems,omitempty"`
	Warnings []ComponentError `json:"warnings,omitempty"` // these do not make the pod unhealthy

	Revision   uint64            `json:"revision"` // not comparable between pods
	Services   int               `json:"services"`
	Components []ComponentStatus `json:"components,omitempty"`
	// SendsHeartbeats is false if there is no heartbeat key, or if the cluster is large. Heartbeats omits agents from
	// which none was ever received.
	SendsHeartbeats bool        `json:"sendsHeartbeats,omitempty"`
	Heartbeats      []Heartbeat `json:"heartbeats,omitempty"`
	// Addresses are the load balancer addresses that this node is elected to announce. The leader also lists all others.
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

// Heartbeat is one agent's view of the agent on Node, which may be itself.
type Heartbeat struct {
	Node       string               `json:"node"`
	State      string               `json:"state"`
	Interfaces *model.LANInterfaces `json:"links,omitempty"` // see model.Peer
	// These decide which node announces an address; see model.Peer.
	SupportsDSR  bool `json:"spreads,omitempty"`
	ElectionV2   bool `json:"electionV2,omitempty"`
	SeenAllPeers bool `json:"heardAll,omitempty"`
}

// The states of a Heartbeat.
const (
	HeartbeatAlive    = "heard"
	HeartbeatNew      = "new"     // alive, but only for a short time so far
	HeartbeatIsolated = "cut off" // it receives no heartbeats from most other agents
	HeartbeatDead     = "silent"
	HeartbeatStopped  = "stopped" // only the agent is gone
)

var heartbeatStateByPeerState = [...]string{
	model.PeerHealthy:     HeartbeatAlive,
	model.PeerNew:         HeartbeatNew,
	model.PeerPartitioned: HeartbeatIsolated,
	model.PeerDead:        HeartbeatDead,
	model.PeerStopped:     HeartbeatStopped,
}

// HeartbeatsFromPeers converts the peers of a snapshot to their form in a report.
func HeartbeatsFromPeers(peers []model.Peer) (heartbeats []Heartbeat) {
	for _, p := range peers {
		heartbeats = append(heartbeats, Heartbeat{
			Node:         p.NodeName,
			State:        heartbeatStateByPeerState[p.State],
			Interfaces:   p.Interfaces,
			SupportsDSR:  p.SupportsDSR,
			ElectionV2:   p.ElectionV2,
			SeenAllPeers: p.SeenAllPeers,
		})
	}
	return heartbeats
}

// PeersFromHeartbeats is the reverse of HeartbeatsFromPeers. It skips heartbeats with a state that only a newer release
// knows.
func PeersFromHeartbeats(heartbeats []Heartbeat) (peers []model.Peer) {
	for _, h := range heartbeats {
		if i := slices.Index(heartbeatStateByPeerState[:], h.State); i >= 0 {
			peers = append(peers, model.Peer{
				NodeName:     h.Node,
				State:        model.PeerState(i),
				Interfaces:   h.Interfaces,
				SupportsDSR:  h.SupportsDSR,
				ElectionV2:   h.ElectionV2,
				SeenAllPeers: h.SeenAllPeers,
			})
		}
	}
	return peers
}

// Address is a load balancer address.
type Address struct {
	Address   netip.Addr `json:"address"`
	Services  []string   `json:"services"`
	Node      string     `json:"node,omitempty"` // the node elected to announce it
	Announced bool       `json:"announced"`      // as reported by that node's agent
	// Needed is true if minato is responsible for announcing the address and it has endpoints. Unadvertised is true if no
	// advertisement selects it.
	Needed       bool `json:"needed,omitempty"`
	Unadvertised bool `json:"unadvertised,omitempty"`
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
	// BGPOnly says that the address is not meant to be announced on the LAN. Announced and Reason of the Address are then
	// about BGP too.
	BGPOnly bool `json:"only,omitempty"`
	// Entries lists only the first few nodes; otherwise a report would grow with addresses times nodes.
	Entries        []EntryNode `json:"entries,omitempty"`
	OmittedEntries int         `json:"more,omitempty"` // the number of further nodes
	// Advertised is true if a BGP session for the address is up. The client sets it, because an agent knows only its own
	// sessions.
	Advertised bool   `json:"advertised,omitempty"`
	Reason     string `json:"reason,omitempty"` // why it is not advertised
}

// EntryNode is a node that is meant to advertise an address to peers.
type EntryNode struct {
	Node  string   `json:"node"`
	Peers []string `json:"peers"`
	Down  bool     `json:"down,omitempty"` // the sessions with all Peers are down; set by the client
}

// Inspect requests that an agent with the proxy component answers about its node.
const (
	InspectMachine = "machine" // returns a Machine
	// InspectKernel returns an explain.KernelState. Its parameters are scope, address, protocol, nodePort and client.
	InspectKernel  = "kernel"
	InspectListens = "listens" // returns a bool, for the parameters address and protocol
)

// InspectPools is the inspect request that returns an agent's Pools if they come from a ConfigMap, and null otherwise.
// Only the agents know where that ConfigMap is. BGP pools are included only with the parameter "bgp", because older
// clients would misread them.
const InspectPools = "pools"

// Pools is the configuration of load balancers.
type Pools struct {
	model.LoadBalancing
	// NodeLabels holds, for each node, the labels that the configuration's selectors use.
	NodeLabels map[string]map[string]string `json:"NodeLabels,omitempty"`
}

// Machine describes the network configuration of an agent's node.
type Machine struct {
	Proxy          model.KubeProxySettings `json:"proxy"`
	KubeProxyRules []string                `json:"kubeProxy,omitempty"` // where kube-proxy has rules
	// DisabledForwardingSysctls lists the IP forwarding sysctls that are off.
	DisabledForwardingSysctls []string `json:"notForwarded,omitempty"`
	BlockingChains            []string `json:"closedChains,omitempty"` // see firewall.ListBlockingChains
	// StrictRPFilterInterfaces lists the interfaces on which rp_filter drops routed clients.
	StrictRPFilterInterfaces []string `json:"strictLinks,omitempty"`
	// ConntrackCount and ConntrackMax are the current and the maximum number of conntrack entries, or 0 if unknown.
	ConntrackCount int `json:"tracked"`
	ConntrackMax   int `json:"maxTracked"`
}

// EventEnd is the event type of the last entry in a pod's list of flows. Its reason explains why a list is empty.
const EventEnd = "end of list"
