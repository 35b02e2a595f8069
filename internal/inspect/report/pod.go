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
	Proxy        = "proxy"
	DNS          = "dns"
	LoadBalancer = "loadbalancer"
	Ingress      = "ingress"
	// Controller does the work of the agents for the whole cluster. With LoadBalancer, it allocates addresses.
	Controller = "controller"
)

// Pod is what an agent, a DNS pod or an Ingress pod says about itself.
type Pod struct {
	Version string    `json:"version"`
	Time    time.Time `json:"time"` // by the pod's clock, as are the times of Components
	Jobs    []string  `json:"jobs"`
	// Serving is false while an agent starts or waits for another agent on its node. The fields from Revision on are
	// empty then.
	Serving bool `json:"serving"`
	Standby bool `json:"standby,omitempty"` // a newer agent has taken over the node
	Leader  bool `json:"leader,omitempty"`
	// Controlled says that an agent stands for no election, because there is a controller.
	Controlled bool `json:"controlled,omitempty"`

	Problems []Problem `json:"problems,omitempty"`
	Warnings []Problem `json:"warnings,omitempty"` // they leave the pod healthy

	Revision   uint64      `json:"revision"` // each pod counts for itself
	Services   int         `json:"services"`
	Components []Component `json:"components,omitempty"`
	// SendsHeartbeats is false without a key, and in a large cluster. Heartbeats lacks agents that were never heard.
	SendsHeartbeats bool        `json:"sendsHeartbeats,omitempty"`
	Heartbeats      []Heartbeat `json:"heartbeats,omitempty"`
	// Addresses are the load balancer addresses for which the node is chosen. The leader also lists all others.
	Addresses []Address `json:"addresses,omitempty"`
	// Allocation is set only by the leader.
	Allocation Allocation `json:"allocation,omitzero"`
	// Sessions are the node's BGP sessions.
	Sessions []status.Session `json:"sessions,omitempty"`
}

// Does reports whether the pod serves, and has a job.
func (p *Pod) Does(job string) bool { return p != nil && p.Serving && slices.Contains(p.Jobs, job) }

// Faults lists the Problems, and the components that are not healthy.
func (p *Pod) Faults() []Problem {
	all := slices.Clone(p.Problems)
	for _, c := range p.Components {
		if fault := c.Fault(p.Time); fault != "" {
			all = append(all, Problem{c.Node, c.Component, fault})
		}
	}
	return all
}

// Heartbeat is what an agent hears of the agent of a node, which may be its own.
type Heartbeat struct {
	Node  string          `json:"node"`
	State string          `json:"state"`
	Links *model.LANLinks `json:"links,omitempty"` // see model.Peer
	// These decide which node announces an address; see model.Peer.
	Spreads    bool `json:"spreads,omitempty"`
	ElectionV2 bool `json:"electionV2,omitempty"`
	HeardAll   bool `json:"heardAll,omitempty"`
}

// The states of a Heartbeat.
const (
	Heard   = "heard"
	New     = "new"     // heard, but only for a short time so far
	CutOff  = "cut off" // it does not hear most of the other agents
	Silent  = "silent"
	Stopped = "stopped" // only the agent is gone
)

var peerStates = [...]string{model.PeerFit: Heard, model.PeerNew: New, model.PeerCutOff: CutOff,
	model.PeerSilent: Silent, model.PeerStopped: Stopped}

// Heartbeats converts the peers of a snapshot.
func Heartbeats(peers []model.Peer) (all []Heartbeat) {
	for _, p := range peers {
		all = append(all, Heartbeat{p.NodeName, peerStates[p.State], p.Links, p.Spreads, p.ElectionV2, p.HeardAll})
	}
	return all
}

// Peers is the reverse of Heartbeats. It leaves out the states of newer releases.
func Peers(heartbeats []Heartbeat) (all []model.Peer) {
	for _, h := range heartbeats {
		if i := slices.Index(peerStates[:], h.State); i >= 0 {
			all = append(all, model.Peer{NodeName: h.Node, State: model.PeerState(i), Links: h.Links,
				Spreads: h.Spreads, ElectionV2: h.ElectionV2, HeardAll: h.HeardAll})
		}
	}
	return all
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
	BGP *Routing `json:"bgp,omitempty"`
}

// Problem says what does not work about the address, on the LAN or with BGP.
func (a Address) Problem() string {
	switch {
	case a.BGP == nil || a.BGP.Only || a.BGP.Reason == "":
		return a.Reason
	case a.Reason == "":
		return "BGP: " + a.BGP.Reason
	}
	return a.Reason + "; BGP: " + a.BGP.Reason
}

// Routing says which nodes advertise an address by BGP.
type Routing struct {
	// Only says that the address is not meant to be announced on the LAN. Announced and Reason of the Address are then
	// about BGP too.
	Only bool `json:"only,omitempty"`
	// Entries has only the first nodes, because a report would otherwise grow with addresses times nodes.
	Entries []Entry `json:"entries,omitempty"`
	More    int     `json:"more,omitempty"` // the number of further nodes
	// Advertised says that a session for it is up. The client sets it, since no agent knows the sessions of another.
	Advertised bool   `json:"advertised,omitempty"`
	Reason     string `json:"reason,omitempty"` // why it is not advertised
}

// Entry is a node that is meant to advertise an address to peers.
type Entry struct {
	Node  string   `json:"node"`
	Peers []string `json:"peers"`
	Down  bool     `json:"down,omitempty"` // all these sessions; set by the client
}

// What a client can inspect on the node of an agent with the job Proxy.
const (
	InspectMachine = "machine" // returns a Machine
	InspectKernel  = "kernel"  // returns an explain.Held, for the parameters scope, address, protocol, nodePort, client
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
	Proxy        model.ProxySettings `json:"proxy"`
	KubeProxy    []string            `json:"kubeProxy,omitempty"`    // where kube-proxy has rules
	NotForwarded []string            `json:"notForwarded,omitempty"` // the sysctls of IP forwarding that are off
	ClosedChains []string            `json:"closedChains,omitempty"` // see firewall.Closed
	StrictLinks  []string            `json:"strictLinks,omitempty"`  // where rp_filter drops routed clients
	// Tracked connections, and the most that the kernel takes; 0 if that cannot be read.
	Tracked    int `json:"tracked"`
	MaxTracked int `json:"maxTracked"`
}

// EventEnd is the event of the last object in a pod's list of flows. Its reason explains an empty list.
const EventEnd = "end of list"
