package report

import (
	"net/netip"
	"slices"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
)

// The jobs of a pod, named as in `minato-agent --components`.
const (
	ComponentProxy        = "proxy"
	ComponentDNS          = "dns"
	ComponentLoadBalancer = "loadbalancer"
	ComponentIngress      = "ingress"
	// ComponentController does the work of the agents for the whole cluster. With LoadBalancer, it allocates addresses.
	ComponentController = "controller"
)

// Pod is what an agent, a DNS pod or an Ingress pod says about itself.
type Pod struct {
	Version           string    `json:"version"`
	Time              time.Time `json:"time"` // by the pod's clock, as are the times of Components
	EnabledComponents []string  `json:"jobs"`
	// Serving is false while an agent starts or waits for another agent on its node. The fields from Revision on are
	// empty then.
	Serving bool `json:"serving"`
	Standby bool `json:"standby,omitempty"` // a newer agent has taken over the node
	Leader  bool `json:"leader,omitempty"`
	// HasController says that an agent stands for no election, because there is a controller.
	HasController bool `json:"controlled,omitempty"`

	Problems []ComponentError `json:"problems,omitempty"`
	Warnings []ComponentError `json:"warnings,omitempty"` // they leave the pod healthy

	Revision   uint64            `json:"revision"` // each pod counts for itself
	Services   int               `json:"services"`
	Components []ComponentStatus `json:"components,omitempty"`
	// SendsHeartbeats is false without a key, and in a large cluster. Heartbeats lacks agents that were never heard.
	SendsHeartbeats bool        `json:"sendsHeartbeats,omitempty"`
	Heartbeats      []Heartbeat `json:"heartbeats,omitempty"`
	// Addresses are the load balancer addresses for which the node is chosen. The leader also lists all others.
	Addresses []Address `json:"addresses,omitempty"`
	// Allocation is set only by the leader.
	Allocation Allocation `json:"allocation,omitzero"`
	// Sessions are the node's BGP sessions.
	Sessions []status.BGPSession `json:"sessions,omitempty"`
}

// Serves reports whether the pod serves, and has a job.
func (p *Pod) Serves(component string) bool {
	return p != nil && p.Serving && slices.Contains(p.EnabledComponents, component)
}

// Faults lists the Problems, and the components that are not healthy.
func (p *Pod) Faults() []ComponentError {
	faults := slices.Clone(p.Problems)
	for _, c := range p.Components {
		if fault := c.Fault(p.Time); fault != "" {
			faults = append(faults, ComponentError{c.Node, c.Component, fault})
		}
	}
	return faults
}

// Heartbeat is what an agent hears of the agent of a node, which may be its own.
type Heartbeat struct {
	Node  string               `json:"node"`
	State string               `json:"state"`
	Links *model.LANInterfaces `json:"links,omitempty"` // see model.Peer
	// These decide which node announces an address; see model.Peer.
	SupportsDSR bool `json:"spreads,omitempty"`
	ElectionV2  bool `json:"electionV2,omitempty"`
	HeardAll    bool `json:"heardAll,omitempty"`
}

// The states of a Heartbeat.
const (
	HeartbeatAlive    = "heard"
	HeartbeatNew      = "new"     // heard, but only for a short time so far
	HeartbeatIsolated = "cut off" // it does not hear most of the other agents
	HeartbeatDead     = "silent"
	HeartbeatStopped  = "stopped" // only the agent is gone
)

var peerStates = [...]string{
	model.PeerHealthy:     HeartbeatAlive,
	model.PeerNew:         HeartbeatNew,
	model.PeerPartitioned: HeartbeatIsolated,
	model.PeerDead:        HeartbeatDead,
	model.PeerStopped:     HeartbeatStopped,
}

// HeartbeatsFromPeers converts the peers of a snapshot.
func HeartbeatsFromPeers(peers []model.Peer) (heartbeats []Heartbeat) {
	for _, p := range peers {
		heartbeats = append(heartbeats, Heartbeat{p.NodeName, peerStates[p.State], p.Interfaces, p.SupportsDSR,
			p.ElectionV2, p.SeenAllPeers})
	}
	return heartbeats
}

// PeersFromHeartbeats is the reverse of Heartbeats. It leaves out the states of newer releases.
func PeersFromHeartbeats(heartbeats []Heartbeat) (peers []model.Peer) {
	for _, h := range heartbeats {
		if i := slices.Index(peerStates[:], h.State); i >= 0 {
			peers = append(peers, model.Peer{
				NodeName:     h.Node,
				State:        model.PeerState(i),
				Interfaces:   h.Links,
				SupportsDSR:  h.SupportsDSR,
				ElectionV2:   h.ElectionV2,
				SeenAllPeers: h.HeardAll,
			})
		}
	}
	return peers
}

// Address is a load balancer address.
type Address struct {
	Address   netip.Addr `json:"address"`
	Services  []string   `json:"services"`
	Node      string     `json:"node,omitempty"` // that is chosen to announce it
	Announced bool       `json:"announced"`      // as the agent of that node says
	// Needed says that it is minato's to announce, and has endpoints. Unadvertised says that no advertisement selects it.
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
	// Entries has only the first nodes, because a report would otherwise grow with addresses times nodes.
	Entries        []EntryNode `json:"entries,omitempty"`
	OmittedEntries int         `json:"more,omitempty"` // the number of further nodes
	// Advertised says that a session for it is up. The client sets it, since no agent knows the sessions of another.
	Advertised bool   `json:"advertised,omitempty"`
	Reason     string `json:"reason,omitempty"` // why it is not advertised
}

// EntryNode is a node that is meant to advertise an address to peers.
type EntryNode struct {
	Node  string   `json:"node"`
	Peers []string `json:"peers"`
	Down  bool     `json:"down,omitempty"` // all these sessions; set by the client
}

// What a client can inspect on the node of an agent with the job Proxy.
const (
	InspectMachine = "machine" // returns a Machine
	// returns an explain.KernelState, for the parameters scope, address, protocol, nodePort, client
	InspectKernel  = "kernel"
	InspectListens = "listens" // returns a bool, for the parameters address and protocol
)

// InspectPools returns the Pools of any agent, if they come from a ConfigMap; otherwise null. Only the agents know
// where that is. Pools of BGP are returned only with the parameter bgp, because older clients would misread them.
const InspectPools = "pools"

// Pools is the configuration of load balancers.
type Pools struct {
	model.LoadBalancing
	// those that the configuration selects by, for each node
	NodeLabels map[string]map[string]string `json:"NodeLabels,omitempty"`
}

// Machine is the node of an agent.
type Machine struct {
	Proxy          model.KubeProxySettings `json:"proxy"`
	KubeProxyRules []string                `json:"kubeProxy,omitempty"` // where kube-proxy has rules
	// the sysctls of IP forwarding that are off
	DisabledForwardingSysctls []string `json:"notForwarded,omitempty"`
	ClosedChains              []string `json:"closedChains,omitempty"` // see firewall.ListBlockingChains
	// where rp_filter drops routed clients
	StrictRPFilterInterfaces []string `json:"strictLinks,omitempty"`
	// ConntrackCount connections, and the most that the kernel takes; 0 if that cannot be read.
	ConntrackCount int `json:"tracked"`
	ConntrackMax   int `json:"maxTracked"`
}

// EventEnd is the event of the last object in a pod's list of flows. Its reason explains an empty list.
const EventEnd = "end of list"
