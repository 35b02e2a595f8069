package explain

import (
	"errors"
	"net/netip"
	"net/url"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/gather/facts"
	"minato/internal/model"
)

// ErrNotVisible says that a source cannot see a fact at all. Any other error means that it has tried, and failed.
var ErrNotVisible = errors.New("not visible from here")

// NodeSource knows the state of the nodes that is not in the API.
type NodeSource interface {
	// KernelState reads a node's kernel state for one scope of a frontend and one client.
	KernelState(node string, f Frontend, client netip.Addr) (KernelState, error)
	// DSR asks a node about direct server return for a frontend. The result is zero if it has no rules for that.
	DSR(node string, f Frontend) (DSR, error)
	// IsListening reports whether a program on a node listens at one of its addresses.
	IsListening(node string, at netip.AddrPort, p model.Protocol) (bool, error)
	// Sockets lists the listening sockets in the network namespace of a pod.
	Sockets(*model.Pod) ([]model.Socket, error)
	// CanReadSockets reports whether Listens and Sockets can answer.
	CanReadSockets() (ofNodes, ofPods bool)
	// NodeWithAddr returns the node that has an address on one of its links; empty if none has.
	NodeWithAddr(netip.Addr) (string, error)
	// UnannouncedReason says why the node that is chosen for an address cannot announce it; empty if it can.
	UnannouncedReason(node string, a netip.Addr) string
	// Sessions returns the BGP sessions of some nodes, as far as they are known. It may return more.
	Sessions(nodes []string) []Session
	// EgressAddr returns the source address of the nodes' connections to an address outside the cluster. It returns an
	// invalid address if that is the node's own.
	EgressAddr(to netip.Addr) netip.Addr
}

// LANClient knows the machine that asks, which is a client on the LAN.
type LANClient interface {
	// Refuses reports whether the machine refuses connections to the address of a pod or Service.
	Refuses(netip.Addr) (bool, error)
	// NextHop returns the next hop of its route to an address, if there is one.
	NextHop(to netip.Addr) netip.Addr
	// BlocksClient reports whether it drops the connections of another machine to the nodes.
	BlocksClient(client, to netip.Addr) bool
	// UsesHTTPProxy reports whether its environment sends a request to a proxy.
	UsesHTTPProxy(to *url.URL) bool
}

// WorkloadSource knows why pods and addresses are missing, and what pods are configured to call.
type WorkloadSource interface {
	// Warnings returns what controllers have reported about an object by Events.
	Warnings(kind string, name model.ObjectName) []string
	// Failures returns what proxies have reported about the backends of a route, the newest first.
	Failures(route model.ObjectRef) []model.BackendFailure
	// Symptoms returns what its log and its Events say about a pod that is not ready.
	Symptoms(*model.Pod) []string
	// PlaceholderPods returns a stand-in for the pods of each workload of a namespace that has none.
	PlaceholderPods(namespace string) []model.Pod
	// Callers returns the workloads of a namespace whose settings have addresses; "" stands for all.
	Callers(namespace string) []facts.Caller
}

// NopSource is a Nodes, an Outside and a Workloads that sees nothing. A source that sees only some facts embeds it.
type NopSource struct{}

func (NopSource) KernelState(string, Frontend, netip.Addr) (KernelState, error) {
	return KernelState{}, ErrNotVisible
}
func (NopSource) DSR(string, Frontend) (DSR, error) { return DSR{}, ErrNotVisible }
func (NopSource) IsListening(string, netip.AddrPort, model.Protocol) (bool, error) {
	return false, ErrNotVisible
}
func (NopSource) Sockets(*model.Pod) ([]model.Socket, error)      { return nil, ErrNotVisible }
func (NopSource) CanReadSockets() (ofNodes, ofPods bool)          { return false, false }
func (NopSource) NodeWithAddr(netip.Addr) (string, error)         { return "", ErrNotVisible }
func (NopSource) UnannouncedReason(string, netip.Addr) string     { return "" }
func (NopSource) Sessions([]string) []Session                     { return nil }
func (NopSource) EgressAddr(netip.Addr) netip.Addr                { return netip.Addr{} }
func (NopSource) Refuses(netip.Addr) (bool, error)                { return false, ErrNotVisible }
func (NopSource) NextHop(netip.Addr) netip.Addr                   { return netip.Addr{} }
func (NopSource) BlocksClient(_, _ netip.Addr) bool               { return false }
func (NopSource) UsesHTTPProxy(*url.URL) bool                     { return false }
func (NopSource) Warnings(string, model.ObjectName) []string      { return nil }
func (NopSource) Failures(model.ObjectRef) []model.BackendFailure { return nil }
func (NopSource) Symptoms(*model.Pod) []string                    { return nil }
func (NopSource) Callers(string) []facts.Caller                   { return nil }
func (NopSource) PlaceholderPods(string) []model.Pod              { return nil }

// Frontend is the key by which a node's dataplane looks up a connection.
type Frontend struct {
	Service  model.ServiceName
	Scope    model.Scope
	Addr     netip.AddrPort
	Protocol model.Protocol
	NodePort bool
}

// KernelState is the kernel's state of a frontend for one client, with the connection counters.
type KernelState struct {
	nftables.ObservedFrontend
	Pin     AffinityPin             `json:"Pin"` // its Backend is invalid if there is no affinity
	Counted Counters                `json:"Counted"`
	Old     []model.DrainingBackend `json:"Old,omitempty"` // of the whole Service
	// as its agent in a cluster sees it, with the settings of the proxy; nil in `minato up`
	Node   *model.Node `json:"Node"`
	Direct *DSR        `json:"Direct,omitempty"` // nil from an agent that does not know direct server return
}

// Counters holds the kernel's counts of new connections to the port of the Service with the same policy.
type Counters struct {
	Forwarded uint64 `json:"forwarded"`
	Refused   uint64 `json:"refused"`
	Dropped   uint64 `json:"dropped"`
}

// AffinityPin is the backend at which session affinity keeps a client.
type AffinityPin struct {
	Backend netip.AddrPort `json:"backend"`
	TTL     time.Duration  `json:"left"` // until it expires, if the client does not return; nanoseconds in JSON
}
