// Package explain says where a connection to any destination goes, and why.
//
// It follows one connection through a snapshot in the order in which packets do: the name, the frontend, the traffic
// policy, every backend with its probability, every unused backend with the reason, and the client address that the
// backend will see. If the connection fails, it gives the exact cause and the change that would help. It uses the same
// functions as the dataplane, DNS and Ingress: model.Select chooses the backends, the DNS plan resolves names, and the
// proxy's plan routes URLs.
//
// The snapshot holds the intended state. World.Held reads the node's kernel for the connection in question. This shows
// differences from the intended state, and the backend at which session affinity keeps the client.
//
// The package is pure except for the functions of World. It sends no packets. What it cannot see, such as the sockets
// of pods in another cluster, goes into Result.NotChecked.
//
// The files, in the order in which a question passes through them:
//
//	explain.go           the question and its result
//	world.go             everything that an explanation may look at
//	destination.go       reads where the connection goes
//	origin.go            reads where it starts
//	trace.go             follows it: from the name to the address, the port, and what answers there
//	lookup.go            resolves a name, with resolver.go (the search path of a pod)
//	hosts.go             the hosts file of a pod, and names that were meant for pods
//	addresses.go         says which Service, node or pod has an address
//	forward.go           a Service answers: chooses the node and the backends
//	balancer.go          how a connection from outside gets to a node
//	bgp.go               the same for an address that nodes advertise by BGP
//	client.go            the client address that a backend sees
//	onward.go            what happens to the connection after a backend was chosen
//	live.go              compares the answer with the kernel of the node
//	headless.go          a headless Service: the name leads to its pods
//	http.go              follows an HTTP request through the Ingress proxy
//	controller.go        whether a controller serves an Ingress, and where it runs
//	gateway_find.go      finds the Gateway that is meant, with gateway_names.go (gateway/NAME, httproute/NAME)
//	gateway_approach.go  brings the connection to it
//	gateway.go           follows listener, route, rule and backends, with shares.go (TCP and UDP in the kernel)
//	gateway_attach.go    why a route is not attached, with gateway_reported.go (what its controller says)
//	listeners.go         whether a program listens in the pods
//	way.go               what cannot be seen of the way there
//	unserved.go          no Service answers: finds out what else has the address
//	diagnosis.go         a Service has no backend: finds out why
//	endpoints.go         names the EndpointSlice of each backend
//	networkpolicy.go     applies NetworkPolicies, with the other networkpolicy_*.go
//	result.go            sets the verdict, the notes and the advice
//	probe.go             holds and prints the real connections of --probe
//	text.go              prints the result, with summary.go (large Services)
//	check.go             looks at all Services, Ingresses, Gateways and routes at once, with the check_*.go
package explain

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"

	"minato/internal/model"
)

// Query is the question of `minato explain`.
type Query struct {
	To        string // name:port, address:port, URL, name, svc/NAME, svc/NAMESPACE/NAME
	From      string // pod/NAMESPACE/NAME, node/NAME, lan, an address; empty: any pod in Namespace
	Protocol  string // tcp, udp, sctp; empty: tcp, or udp if the port has only that
	Namespace string // used for svc/NAME, and for the pod if From is empty; empty: default
}

// Verdict is the outcome of a new connection.
type Verdict string

// The verdicts. ExitCode maps them to exit codes.
const (
	Delivered  Verdict = "delivered"
	Refused    Verdict = "refused" // at once: by a TCP reset, an ICMP error, or an error of the Ingress proxy
	Dropped    Verdict = "dropped" // no answer until the client gives up
	NoSuchName Verdict = "no such name"
)

// ExitCode returns the exit code of `minato explain`.
func (v Verdict) ExitCode() int {
	switch v {
	case Refused:
		return 3
	case Dropped:
		return 4
	case NoSuchName:
		return 5
	}
	return 0
}

// Origin is the place where the connection starts.
type Origin struct {
	Kind    string     `json:"kind"` // pod, node, or lan
	Name    string     `json:"name,omitempty"`
	Addr    netip.Addr `json:"address,omitzero"`
	Node    string     `json:"node,omitempty"` // the node whose dataplane handles the connection first; empty on the LAN
	Assumed bool       `json:"assumed,omitempty"`

	namespace string
	pod       *model.Pod // if the API was asked for it
}

// Lookup describes how a name was resolved.
type Lookup struct {
	Name     string       `json:"name"`
	Resolver string       `json:"resolver,omitempty"` // the resolver and its search path, in words
	Steps    []Step       `json:"steps"`              // in the order of the search path; the last one gave the answer
	CNAME    string       `json:"cname,omitempty"`
	By       string       `json:"by,omitempty"` // the hosts file or a directive of the Corefile, if one has answered
	Addrs    []netip.Addr `json:"addresses,omitempty"`
	Outage   bool         `json:"-"` // the cluster's DNS has no ready backend
	Chosen   netip.Addr   `json:"chosen,omitzero"`
}

// Step is one queried name with its answer.
type Step struct {
	Name   string `json:"name"`
	Answer string `json:"answer"` // addresses, an alias, or NXDOMAIN or NODATA with the reason
}

// Choice is a backend that may receive the connection.
type Choice struct {
	Addr        netip.AddrPort `json:"address"`
	Pod         string         `json:"pod,omitempty"`
	Node        string         `json:"node,omitempty"`
	Probability float64        `json:"probability"`
	Source      string         `json:"source"`           // the client address that the backend sees
	SourceWhy   string         `json:"sourceWhy"`        // "unchanged", or why the address was replaced
	Condition   string         `json:"condition"`        // of the endpoint
	Slice       string         `json:"slice,omitempty"`  // name of its EndpointSlice
	Verdict     Verdict        `json:"verdict"`          // outcome of connections to this backend
	Beyond      string         `json:"beyond,omitempty"` // where the backend passes them on, or why they get no answer

	passesOn bool // to another Service
}

// LeftOut is a backend that is not used, with the reason.
type LeftOut struct {
	Addr   netip.AddrPort `json:"address"`
	Pod    string         `json:"pod,omitempty"`
	Node   string         `json:"node,omitempty"`
	Slice  string         `json:"slice,omitempty"`
	Reason string         `json:"reason"`
}

// Result is a complete explanation.
type Result struct {
	To       string         `json:"to"`
	From     Origin         `json:"from"`
	Protocol string         `json:"protocol"`
	Revision uint64         `json:"revision"`
	Lookup   *Lookup        `json:"lookup,omitempty"`
	Addr     netip.AddrPort `json:"address,omitzero"`
	Service  string         `json:"service,omitempty"`
	Kind     string         `json:"kind,omitempty"` // of the frontend
	Port     string         `json:"port,omitempty"` // name of the Service's port
	Node     string         `json:"node,omitempty"` // the node that chooses the backend and translates the addresses
	Scope    string         `json:"scope,omitempty"`
	Policy   string         `json:"policy,omitempty"`
	BGP      *Routing       `json:"bgp,omitempty"` // for a connection from outside to an address with routes
	Backends []Choice       `json:"backends,omitempty"`
	Pinned   *Pin           `json:"pinned,omitempty"` // by session affinity
	LeftOut  []LeftOut      `json:"leftOut,omitempty"`
	HTTP     *Request       `json:"http,omitempty"`    // for what the proxy of an Ingress or a Gateway serves
	Gateway  *GatewayWay    `json:"gateway,omitempty"` // for what reaches a Gateway, or is meant for a route
	Counted  *Counted       `json:"counted,omitempty"` // by the node's kernel
	Kernel   []string       `json:"kernel,omitempty"`  // differences between the node's kernel and the intended state
	Notes    []string       `json:"notes,omitempty"`
	Asked    Asked          `json:"-"`
	Probe    *Probe         `json:"probe,omitempty"` // with --probe
	// NetworkPolicies is nil if none selects an end of the connection.
	NetworkPolicies *PolicyReport `json:"networkPolicies,omitempty"`
	// Doubt is a sign that a delivered connection fails all the same, or does so for some backends.
	Doubt string `json:"doubt,omitempty"`
	// NotChecked lists what could still make the real connection differ from the verdict.
	NotChecked model.Findings `json:"notChecked,omitempty"`
	Verdict    Verdict        `json:"verdict"`
	Reason     string         `json:"reason,omitempty"` // why the connection is not delivered, or what is unusual about it
	Advice     []string       `json:"advice,omitempty"` // changes that would help
	// OtherPods is the part of Advice about pods that the selector may be meant for.
	OtherPods []string `json:"-"`
}

// ErrQuestion is wrapped by every error of Explain. It means that the question cannot be parsed, or that its starting
// point does not exist.
var ErrQuestion = errors.New("question not understood")

func questionf(format string, v ...any) error {
	return fmt.Errorf("%s%w", fmt.Sprintf(format, v...), silent{ErrQuestion})
}

// silent wraps an error without adding its text.
type silent struct{ error }

func (silent) Error() string   { return "" }
func (s silent) Unwrap() error { return s.error }

// Explain answers q. An error always wraps ErrQuestion and asks the user to correct the question. Every other outcome
// is a Result.
func Explain(w World, q Query) (Result, error) {
	w.Zone.Domain, q.Namespace = cmp.Or(w.Zone.Domain, defaultDomain), cmp.Or(q.Namespace, "default")
	to, err := w.destination(q)
	if err != nil {
		return Result{}, err
	}
	w.Snapshot = w.ofOneClass(to)
	from, err := w.origin(q)
	if err != nil {
		return Result{}, err
	}
	r := Result{To: q.To, From: from, Protocol: to.protocol.String(), Revision: w.Snapshot.Revision}
	t := trace{World: &w, from: client{Origin: from, world: &w}, to: to, r: &r, followed: map[hop]outcome{}}
	if err := t.run(); err != nil {
		return Result{}, err
	}
	approach{&t}.otherWays()
	t.networkPolicies()
	t.listeners()
	t.way()
	r.Asked = Asked{t.to.name, t.to.port, t.to.url, t.shortcut(), nil, netip.Addr{}}
	if g := to.gateway; g != nil {
		r.Asked.Gateway, _ = netip.ParseAddr(cmp.Or(w.gateways().addresses(g)...)) // it may be a host name, or none
	}
	if s := w.Snapshot.Service(w.DNS); s != nil && r.Lookup != nil && r.Lookup.Resolver != "" {
		r.Asked.Servers = s.ClusterIPs
	}
	if r.Verdict != Delivered {
		r.Doubt = t.contradiction
	}
	return r, nil
}

const defaultDomain = "cluster.local"
