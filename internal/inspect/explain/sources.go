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

// ErrNotVisible means that a source has no access to a fact. Any other error means that it tried to read the fact and
// failed.
var ErrNotVisible = errors.New("not visible from here")

// NodeSource provides node state that is not available from the API.
type NodeSource interface {
	// KernelState reads a node's nftables rules and counters for a frontend, and the client's session affinity.
	KernelState(node string, f Frontend, client netip.Addr) (KernelState, error)
	// DSR returns a node's direct server return state for a frontend. It is zero if the node has no such rules.
	DSR(node string, f Frontend) (DSR, error)
	// IsListening reports whether a process on a node listens on the given address.
	IsListening(node string, at netip.AddrPort, p model.Protocol) (bool, error)
	// Sockets lists the listening sockets in the network namespace of a pod.
	Sockets(*model.Pod) ([]model.Socket, error)
	// CanReadSockets reports whether IsListening (for nodes) and Sockets (for pods) are supported.
	CanReadSockets() (ofNodes, ofPods bool)
	// NodeWithAddr returns the node that has the address on one of its interfaces, or "".
	NodeWithAddr(netip.Addr) (string, error)
	// UnannouncedReason says why the node elected for an address cannot announce it. It returns "" if the node can.
	UnannouncedReason(node string, a netip.Addr) string
	// Sessions returns the known BGP sessions of the given nodes. It may include sessions of other nodes.
	Sessions(nodes []string) []Session
	// EgressAddr returns the source address that an external host sees if the nodes are behind NAT. It returns an invalid
	// address if the host sees the node's own address.
	EgressAddr(to netip.Addr) netip.Addr
}

// LANClient describes the machine on which explain runs, in its role as a client on the LAN.
type LANClient interface {
	// Refuses reports whether the machine refuses connections to the address of a pod or Service.
	Refuses(netip.Addr) (bool, error)
	// NextHop returns the gateway of the machine's route to an address, if there is one.
	NextHop(to netip.Addr) netip.Addr
	// BlocksClient reports whether this machine keeps another machine, client, from reaching the nodes.
	BlocksClient(client, to netip.Addr) bool
	// UsesHTTPProxy reports whether the machine's http_proxy variables send a request to a proxy.
	UsesHTTPProxy(to *url.URL) bool
}

// WorkloadSource provides Events, logs and settings of workloads. They explain why a pod is missing or not ready, and
// which addresses it calls.
type WorkloadSource interface {
	// WarningEvents returns the warning Events that controllers have recorded for an object.
	WarningEvents(kind string, name model.ObjectName) []string
	// BackendFailures returns the backend failures that proxies have reported for a route, newest first.
	BackendFailures(route model.ObjectRef) []model.BackendFailure
	// NotReadyHints returns hints from the log and the Events of a pod that is not ready.
	NotReadyHints(*model.Pod) []string
	// PlaceholderPods returns a placeholder pod for each workload in the namespace that has no pods.
	PlaceholderPods(namespace string) []model.Pod
	// Callers returns the workloads of a namespace whose settings contain addresses to call. "" means all namespaces.
	Callers(namespace string) []facts.Caller
}

// NopSource implements NodeSource, LANClient and WorkloadSource without providing any facts. Embed it to implement only
// some of the methods.
type NopSource struct{}

func (NopSource) KernelState(string, Frontend, netip.Addr) (KernelState, error) {
	return KernelState{}, ErrNotVisible
}
func (NopSource) DSR(string, Frontend) (DSR, error) { return DSR{}, ErrNotVisible }
func (NopSource) IsListening(string, netip.AddrPort, model.Protocol) (bool, error) {
	return false, ErrNotVisible
}
func (NopSource) Sockets(*model.Pod) ([]model.Socket, error)             { return nil, ErrNotVisible }
func (NopSource) CanReadSockets() (ofNodes, ofPods bool)                 { return false, false }
func (NopSource) NodeWithAddr(netip.Addr) (string, error)                { return "", ErrNotVisible }
func (NopSource) UnannouncedReason(string, netip.Addr) string            { return "" }
func (NopSource) Sessions([]string) []Session                            { return nil }
func (NopSource) EgressAddr(netip.Addr) netip.Addr                       { return netip.Addr{} }
func (NopSource) Refuses(netip.Addr) (bool, error)                       { return false, ErrNotVisible }
func (NopSource) NextHop(netip.Addr) netip.Addr                          { return netip.Addr{} }
func (NopSource) BlocksClient(_, _ netip.Addr) bool                      { return false }
func (NopSource) UsesHTTPProxy(*url.URL) bool                            { return false }
func (NopSource) WarningEvents(string, model.ObjectName) []string        { return nil }
func (NopSource) BackendFailures(model.ObjectRef) []model.BackendFailure { return nil }
func (NopSource) NotReadyHints(*model.Pod) []string                      { return nil }
func (NopSource) Callers(string) []facts.Caller                          { return nil }
func (NopSource) PlaceholderPods(string) []model.Pod                     { return nil }

// Frontend is the key by which a node's dataplane looks up a connection.
type Frontend struct {
	Service    model.ServiceName
	Scope      model.Scope
	Addr       netip.AddrPort
	Protocol   model.Protocol
	IsNodePort bool
}

// KernelState holds a node's nftables rules and counters for one frontend, and the session affinity of one client.
type KernelState struct {
	nftables.ObservedFrontend
	Pin              AffinityPin             `json:"Pin"` // its Backend is invalid if there is no affinity
	Counters         Counters                `json:"Counted"`
	DrainingBackends []model.DrainingBackend `json:"Old,omitempty"` // draining backends of the whole Service
	// Node is the node as its in-cluster agent sees it, including the proxy settings. It is nil under `minato up`.
	Node *model.Node `json:"Node"`
	DSR  *DSR        `json:"Direct,omitempty"` // nil if the agent does not support direct server return
}

// Counters holds the kernel's counts of new connections for one Service port and traffic policy.
type Counters struct {
	Forwarded uint64 `json:"forwarded"`
	Refused   uint64 `json:"refused"`
	Dropped   uint64 `json:"dropped"`
}

// AffinityPin is the backend to which session affinity binds a client.
type AffinityPin struct {
	Backend netip.AddrPort `json:"backend"`
	TTL     time.Duration  `json:"left"` // time until the affinity expires; nanoseconds in JSON
}
