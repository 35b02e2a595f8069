package explain

import (
	"errors"
	"net/netip"
	"net/url"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
)

// ErrUnseen says that a source cannot see a fact at all. Any other error means that it has tried, and failed.
var ErrUnseen = errors.New("not visible from here")

// Nodes knows the state of the nodes that is not in the API.
type Nodes interface {
	// Held reads a node's kernel state for one scope of a frontend and one client.
	Held(node string, f Frontend, client netip.Addr) (Held, error)
	// Direct asks a node about direct server return for a frontend. The result is zero if it has no rules for that.
	Direct(node string, f Frontend) (Direct, error)
	// Listens reports whether a program on a node listens at one of its addresses.
	Listens(node string, at netip.AddrPort, p model.Protocol) (bool, error)
	// Sockets lists the listening sockets in the network namespace of a pod.
	Sockets(*model.Pod) ([]model.Socket, error)
	// SeesSockets reports whether Listens and Sockets can answer.
	SeesSockets() (ofNodes, ofPods bool)
	// Holder returns the node that has an address on one of its links; empty if none has.
	Holder(netip.Addr) (string, error)
	// Unannounced says why the node that is chosen for an address cannot announce it; empty if it can.
	Unannounced(node string, a netip.Addr) string
	// Sessions returns the BGP sessions of some nodes, as far as they are known. It may return more.
	Sessions(nodes []string) []Session
	// Exit returns the source address of the nodes' connections to an address outside the cluster. It returns an
	// invalid address if that is the node's own.
	Exit(to netip.Addr) netip.Addr
}

// Outside knows the machine that asks, which is a client on the LAN.
type Outside interface {
	// Refuses reports whether the machine refuses connections to the address of a pod or Service.
	Refuses(netip.Addr) (bool, error)
	// Gateway returns the next hop of its route to an address, if there is one.
	Gateway(to netip.Addr) netip.Addr
	// KeptOut reports whether it drops the connections of another machine to the nodes.
	KeptOut(client, to netip.Addr) bool
	// HTTPProxy reports whether its environment sends a request to a proxy.
	HTTPProxy(to *url.URL) bool
}

// Workloads knows why pods and addresses are missing, and what pods are configured to call.
type Workloads interface {
	// Warnings returns what controllers have reported about an object by Events.
	Warnings(kind string, name model.ObjectName) []string
	// Failures returns what proxies have reported about the backends of a route, the newest first.
	Failures(route model.ObjectRef) []model.Failure
	// Symptoms returns what its log and its Events say about a pod that is not ready.
	Symptoms(*model.Pod) []string
	// Podless returns a stand-in for the pods of each workload of a namespace that has none.
	Podless(namespace string) []model.Pod
	// Callers returns the workloads of a namespace whose settings have addresses; "" stands for all.
	Callers(namespace string) []model.Caller
}

// Unseen is a Nodes, an Outside and a Workloads that sees nothing. A source that sees only some facts embeds it.
type Unseen struct{}

func (Unseen) Held(string, Frontend, netip.Addr) (Held, error)              { return Held{}, ErrUnseen }
func (Unseen) Direct(string, Frontend) (Direct, error)                      { return Direct{}, ErrUnseen }
func (Unseen) Listens(string, netip.AddrPort, model.Protocol) (bool, error) { return false, ErrUnseen }
func (Unseen) Sockets(*model.Pod) ([]model.Socket, error)                   { return nil, ErrUnseen }
func (Unseen) SeesSockets() (ofNodes, ofPods bool)                          { return false, false }
func (Unseen) Holder(netip.Addr) (string, error)                            { return "", ErrUnseen }
func (Unseen) Unannounced(string, netip.Addr) string                        { return "" }
func (Unseen) Sessions([]string) []Session                                  { return nil }
func (Unseen) Exit(netip.Addr) netip.Addr                                   { return netip.Addr{} }
func (Unseen) Refuses(netip.Addr) (bool, error)                             { return false, ErrUnseen }
func (Unseen) Gateway(netip.Addr) netip.Addr                                { return netip.Addr{} }
func (Unseen) KeptOut(_, _ netip.Addr) bool                                 { return false }
func (Unseen) HTTPProxy(*url.URL) bool                                      { return false }
func (Unseen) Warnings(string, model.ObjectName) []string                   { return nil }
func (Unseen) Failures(model.ObjectRef) []model.Failure                     { return nil }
func (Unseen) Symptoms(*model.Pod) []string                                 { return nil }
func (Unseen) Callers(string) []model.Caller                                { return nil }
func (Unseen) Podless(string) []model.Pod                                   { return nil }

// Frontend is the key by which a node's dataplane looks up a connection.
type Frontend struct {
	Service  model.ServiceName
	Scope    model.Scope
	Addr     netip.AddrPort
	Protocol model.Protocol
	NodePort bool
}

// Held is the kernel's state of a frontend for one client, with the connection counters.
type Held struct {
	nftables.Held
	Pin     Pin                `json:"Pin"` // its Backend is invalid if there is no affinity
	Counted Counted            `json:"Counted"`
	Old     []model.OldBackend `json:"Old,omitempty"` // of the whole Service
	// as its agent in a cluster sees it, with the settings of the proxy; nil in `minato up`
	Node   *model.Node `json:"Node"`
	Direct *Direct     `json:"Direct,omitempty"` // nil from an agent that does not know direct server return
}

// Counted holds the kernel's counts of new connections to the port of the Service with the same policy.
type Counted struct {
	Forwarded uint64 `json:"forwarded"`
	Refused   uint64 `json:"refused"`
	Dropped   uint64 `json:"dropped"`
}

// Pin is the backend at which session affinity keeps a client.
type Pin struct {
	Backend netip.AddrPort `json:"backend"`
	Left    time.Duration  `json:"left"` // until it expires, if the client does not return; nanoseconds in JSON
}
