// Package table is the route table of the HTTP proxy, and finds the rule for a request. It does not depend on the
// Ingress or Gateway API: a compiler for each API fills the table, and expresses the differences as data.
//
//	Table ─► Port ─► Listener ─► Host ─► Rule ─► Backend ─► PoolName
//	      by      by SNI      by Host  the first  by
//	      socket  and Host             that       weight
//	                                   matches
//
// All values are immutable, and an updated table shares its unchanged parts with the previous one. The table refers to
// pools only by name; package route tracks their endpoints.
//
// The files, in reading order:
//
//	table.go       ports, listeners and hosts
//	lookup.go      finds the rule for a request, and the certificate for a connection
//	hosts.go       matches host names and wildcards
//	partition.go   chooses among the namespaces that share a host
//	rule.go        rules, rewrites and redirects
//	match.go       matches paths, methods, headers, query parameters and cookies
//	index.go       finds the first matching rule without trying all of them
//	snippet.go     runs nginx snippets for a request (with location.go, snippetrun.go and proxypass.go)
//	backend.go     splits the requests of a rule among pools
//	protection.go  compares the access control of rules
//	guard.go       combines the checks of all rules that a request could belong to
//	reading.go     finds these rules for other readings of a path (backendpath.go: also of the backend's path)
//	hidden.go      finds the protected rules behind a regular expression (sample.go builds example paths)
//	cost.go        rejects requests that would take too long to match
//	path.go        normalizes paths (altpaths.go lists how backends may interpret them differently)
//	map.go         an immutable hash map
package table

import (
	"cmp"

	"minato/internal/model"
)

// Table holds the ports of a proxy. The zero value is an empty table.
type Table struct {
	ports model.OrderedMap[uint16, *Port]
}

// With returns a copy of the table that contains port, replacing any port with the same number.
func (t Table) With(port *Port) Table {
	if t.ports.Len() == 0 {
		t.ports = model.NewOrderedMap[uint16, *Port](cmp.Compare)
	}
	return Table{t.ports.Set(port.Number, port)}
}

// Without returns a copy of the table without the port that has the given number.
func (t Table) Without(number uint16) Table { return Table{t.ports.Delete(number)} }

// Port returns the port with the given number, or nil if there is none.
func (t Table) Port(number uint16) *Port {
	p, _ := t.ports.Get(number)
	return p
}

// Equal reports whether two tables have the same ports. Ports are compared by pointer, not by content.
func (t Table) Equal(other Table) bool {
	equal := true
	t.ports.Diff(other.ports, func(uint16, *Port, *Port) { equal = false })
	return equal
}

// ForEachChange calls changed for every port that was added, modified or removed since the older table. A removed port
// is passed as nil.
func (t Table) ForEachChange(older Table, changed func(number uint16, p *Port)) {
	t.ports.Diff(older.ports, func(number uint16, _, p *Port) { changed(number, p) })
}

// Port holds all routes that are reachable through one socket of the proxy. A request never reaches a rule of another
// port.
type Port struct {
	Number uint16 // the port of the proxy's socket, which may differ from the port that clients use
	// Owner is the Gateway that the port belongs to, and PublicPort is the port number that its clients connect to. Both
	// are zero for Ingress ports.
	Owner      model.ObjectName
	PublicPort uint16
	TLS        bool
	HTTP3      bool // the same Number is also served over UDP
	Listeners  HostMap[*Listener]
	// ProxyConfig holds the settings for connections and for requests that match no rule. On a Gateway port, they apply to
	// all requests. They come from the class's parameters, or from the ingress-nginx controller that minato replaces. It
	// is nil if there are neither.
	ProxyConfig *model.ProxyConfig
	Fallback    *Rule // serves requests that match no other rule; if nil, they get a 404
	HealthRule  *Rule // answers load balancer health checks, which name no served host; may be nil
	// HasPassthrough is true if any host uses TLS passthrough. The proxy must then buffer the start of each connection.
	HasPassthrough bool
	// HasListenerAuth is true if any listener has Auth. Without it, a request needs no second lookup of its listener.
	HasListenerAuth bool
}

// Listener holds the hosts for a subset of the names served on a port. A request belongs to the listener whose pattern
// matches its host name most specifically, and never reaches a rule of another listener.
type Listener struct {
	Certificate *model.Certificate // used for hosts without a certificate; if nil, the proxy uses its own
	Hosts       HostMap[*Host]
	// Spec is the Gateway listener, with its protocol, certificates and client validation. It is nil for Ingresses. A
	// listener of protocol TLS forwards whole connections by Host.Passthrough, also when it terminates TLS.
	Spec *model.Listener
	Auth []ListenerAuth // checks that a request must pass before its rule is looked up
}

// ListenerAuth is a compiled ExternalAuth filter of a Gateway listener.
type ListenerAuth struct {
	model.ListenerAuth
	// Rule matches no request. It only names the listener's owner, and has the AuthPool unless the server is invalid.
	Rule *Rule
}

// Host holds the rules and the certificate for a host name or a wildcard.
type Host struct {
	HostPattern
	Rules Rules
	// OwnerNamespace is the namespace that controls the host's connection settings, such as its certificate. It is empty
	// if the host has no Ingress rules.
	OwnerNamespace string
	// NamespacePartitions is set if several namespaces have rules for this host, and holds one Host per namespace. Each
	// request is matched within one of them. Rules then lists the rules of all namespaces, but is not used for matching.
	NamespacePartitions []*Host
	// NativeVariant is the same host, but with minato's own path matching instead of ingress-nginx's. A request is looked
	// up in both, and must pass the access control of both rules. It is usually nil.
	NativeVariant *Host
	// ServerBlock holds the nginx server snippet that runs for requests that match no rule. It may be nil.
	ServerBlock *Rule
	// FallThrough passes requests that match no rule on to the less specific hosts of the same listener.
	FallThrough bool
	TLS         *TLSEntry // nil if TLS is not configured for the host
	// OtherNamespacesTLS holds the certificates that other namespaces configured for this wildcard host. Each is used only
	// for names that its own namespace serves.
	OtherNamespacesTLS *TLSEntry
	TLSSettings        *model.HostTLS // requirements for TLS connections, such as client certificates; may be nil
	// NotFoundRule applies to requests that match no rule. Its checks, such as a redirect to HTTPS, run before the 404
	// response. It may be nil.
	NotFoundRule *Rule
	// DefaultCertificate is the default certificate of the host's IngressClass. It overrides Listener.Certificate, and is
	// usually nil.
	DefaultCertificate *model.Certificate
	// Passthrough is the rule that forwards TLS connections to a backend. It is nil if the proxy terminates TLS.
	Passthrough    *Rule
	TLSStreamRules []*Rule // all rules for whole TLS connections, in order of precedence; the first one is Passthrough
}

// AllRules returns the rules in the order in which they are tried, with Passthrough first.
func (h *Host) AllRules() []*Rule {
	if h.Passthrough == nil {
		return h.Rules.All()
	}
	return append([]*Rule{h.Passthrough}, h.Rules.All()...)
}

// TLSEntry is the certificate that an object configures for a host. The entries of different namespaces form a linked
// list.
type TLSEntry struct {
	Certificate            *model.Certificate // if nil, the default certificate is used
	Secret                 string             // namespace/name of the Secret; empty if Source names none
	Source                 ObjectRef
	AppliesToAllNamespaces bool      // the entry also applies to the rules of other namespaces
	HasCatchAllRules       bool      // Source has rules without a host, which match every host
	Next                   *TLSEntry // another namespace's entry for the same host, or nil
}

// ForNamespace returns the first entry of the list that applies to the rules of namespace, or nil if none does. t may
// be nil.
func (t *TLSEntry) ForNamespace(namespace string) *TLSEntry {
	for t != nil && !t.AppliesToAllNamespaces && t.Source.Namespace != namespace {
		t = t.Next
	}
	return t
}

// Append returns a list with the entries of t followed by the entries of next. t may be nil, and is not modified.
func (t *TLSEntry) Append(next *TLSEntry) *TLSEntry {
	if t == nil {
		return next
	}
	first := *t
	first.Next = t.Next.Append(next)
	return &first
}

// ObjectRef names the API object that a part of the table was compiled from.
type ObjectRef = model.ObjectRef
