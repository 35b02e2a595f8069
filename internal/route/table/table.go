// Package table is the route table of the HTTP proxy, and finds the rule for a request. It knows neither Ingresses nor
// Gateways: a compiler for each API fills it, and whatever differs between the APIs is data.
//
//	Table ─► Port ─► Listener ─► Host ─► Rule ─► Backend ─► PoolName
//	      by      by SNI      by Host  the first  by
//	      socket  and Host             that       weight
//	                                   matches
//
// All values are immutable, and a changed table shares everything else with the one before. The table only names pools;
// package route has their endpoints.
//
// The files, in reading order:
//
//	table.go       ports, listeners and hosts
//	lookup.go      finds the rule for a request, and the certificate for a connection
//	hosts.go       finds names and wildcards
//	partition.go        chooses among the namespaces of a host
//	rule.go        what happens to the requests of a rule
//	match.go       which requests a rule is for
//	index.go       finds the first rule that matches, without trying all
//	snippet.go     takes a request through the snippets of nginx (location.go, snippetrun.go)
//	backend.go     divides the requests of a rule among pools
//	protection.go  keeps requests from passing by a rule that protects
//	path.go        brings paths into their normal form
//	map.go         an immutable hash map
package table

import (
	"cmp"

	"minato/internal/model"
)

// Table has the ports of a proxy. The zero value has none.
type Table struct {
	ports model.OrderedMap[uint16, *Port]
}

// With returns the table with p in place of the port with the same number.
func (t Table) With(port *Port) Table {
	if t.ports.Len() == 0 {
		t.ports = model.NewOrderedMap[uint16, *Port](cmp.Compare)
	}
	return Table{t.ports.Set(port.Number, port)}
}

// Without returns the table without the port with a number.
func (t Table) Without(number uint16) Table { return Table{t.ports.Delete(number)} }

// Port returns the port with a number; nil if there is none.
func (t Table) Port(number uint16) *Port {
	p, _ := t.ports.Get(number)
	return p
}

// Equal reports whether two tables have the same ports. It compares pointers.
func (t Table) Equal(other Table) bool {
	equal := true
	t.ports.Diff(other.ports, func(uint16, *Port, *Port) { equal = false })
	return equal
}

// Changes calls changed for every port that differs from an older table. A port that does not exist is nil.
func (t Table) Changes(older Table, changed func(number uint16, p *Port)) {
	t.ports.Diff(older.ports, func(number uint16, _, p *Port) { changed(number, p) })
}

// Port has everything that is reachable through one socket of the proxy. No request gets to a rule of another port.
type Port struct {
	Number uint16 // identifies the socket; clients may connect to another number
	// Owner is the Gateway of the port, whose clients connect to Public. Both are zero for the ports of Ingresses.
	Owner     model.ObjectName
	Public    uint16
	TLS       bool
	HTTP3     bool // the same Number is also served over UDP
	Listeners HostMap[*Listener]
	// Controller has the settings for connections, and for requests without a rule. At the port of a Gateway, they count
	// for all requests. It is nil unless the port belongs to a class that was taken over, or has parameters.
	Controller *model.ProxyConfig
	Fallback   *Rule // for the requests that match no other one; nil: they get error 404
	HealthRule *Rule // answers the probes of load balancers, which name no host; may be nil
	// HasPassthrough says that some host has a Passthrough, so the proxy must keep the start of each connection.
	HasPassthrough bool
}

// Listener has the hosts for some of the names at a port. A request belongs to the listener with the most specific
// pattern for its name, and never gets to a rule of another one.
type Listener struct {
	Certificate *model.Certificate // for names whose hosts have none; nil: the proxy's own
	Hosts       HostMap[*Host]
	// Spec is the listener of a Gateway, with its protocol, certificates and client validation; nil for Ingresses. With
	// the protocol TLS, the rules for its connections are the Passthrough of its hosts, also if the proxy terminates TLS.
	Spec *model.Listener
}

// Host has the rules and the certificate for a name or a wildcard.
type Host struct {
	HostPattern
	Rules Rules
	// OwnerNamespace is the namespace that decides about the connections for the host; empty if it has no rules of
	// Ingresses.
	OwnerNamespace string
	// Partitions has a host for each namespace, if several have rules here. One of them decides alone about a request, and
	// Rules only lists the rules of all.
	Partitions []*Host
	// NativeVariant is the host again, with the paths read as in minato's own classes. It gets the requests for
	// which it has the stricter rule. It is usually nil.
	NativeVariant *Host
	// ServerBlock is Rule.ServerZone for the requests that match none of Rules; nil if there are no snippets for them.
	ServerBlock *Rule
	// FallThrough lets the less specific hosts of the same listener have the requests that match none of Rules.
	FallThrough        bool
	TLS                *TLS           // nil: nobody has configured TLS for the host
	OtherNamespacesTLS *TLS           // of a wildcard: what other namespaces have configured, for their own hosts below it
	Security           *model.HostTLS // nil: it asks nothing of connections
	// Unmatched has the checks that come before error 404 for requests without a rule; nil: there are none.
	Unmatched *Rule
	// DefaultCertificate is that of its class, and comes before that of the listener; usually nil.
	DefaultCertificate *model.Certificate
	// Passthrough is the rule for TLS connections that go to a backend as they are; nil: the proxy terminates TLS.
	Passthrough *Rule
	Streams     []*Rule // all rules for TLS connections, in their order; the first one is Passthrough
}

// AllRules returns the rules in the order in which they are tried, with Passthrough first.
func (h *Host) AllRules() []*Rule {
	if h.Passthrough == nil {
		return h.Rules.All()
	}
	return append([]*Rule{h.Passthrough}, h.Rules.All()...)
}

// TLS is the certificate of a host.
type TLS struct {
	Certificate *model.Certificate // nil: that of the listener
	Secret      string             // namespace and name; empty if none is named
	Source      ObjectRef
	Shared      bool // it also counts for the rules of other namespaces
	AnyHost     bool // its source has rules for every host
	Next        *TLS // that of another namespace for the same host; nil if there is none
}

// ForNamespace returns the entry that counts for the rules of a namespace; nil if none does. t may be nil.
func (t *TLS) ForNamespace(namespace string) *TLS {
	for t != nil && !t.Shared && t.Source.Namespace != namespace {
		t = t.Next
	}
	return t
}

// Append returns the entries of t, which may be nil, and then those of next.
func (t *TLS) Append(next *TLS) *TLS {
	if t == nil {
		return next
	}
	first := *t
	first.Next = t.Next.Append(next)
	return &first
}

// ObjectRef names the API object that a part of the table was compiled from.
type ObjectRef = model.ObjectRef
