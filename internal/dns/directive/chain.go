package directive

import (
	"log/slog"
	"net/netip"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// Plugin is what the directives of one name say in one server block.
type Plugin interface {
	Compile() (Handler, error)
}

// Step puts a Plugin into the chain of a server block.
type Step struct {
	ServerZone string
	Name       string // of the directive
	Plugin     Plugin
}

// Handler decides about a query, or returns nil to leave it to the next one. It does no I/O, so that explain can call
// it too. It is safe for concurrent use.
type Handler func(*Query) Action

// CompiledStep is a compiled Step.
type CompiledStep struct {
	Name   string
	Handle Handler
}

// Query is a client's question.
type Query struct {
	Name   *dns.Name
	Type   uint16
	Client netip.Addr
}

// Action is a decision. Package server carries it out, and Blocks.Resolve predicts its result.
type Action interface{ action() }

func (Observer) action()       {}
func (*QueryRewrite) action()  {}
func (*Denial) action()        {}
func (*Reply) action()         {}
func (*ClusterLookup) action() {}
func (*Route) action()         {}

// Observer sees the reply of the later plugins in wire format. It is empty if the query was dropped.
type Observer func(log *slog.Logger, q *Query, reply []byte)

// QueryRewrite gives the later plugins another question.
type QueryRewrite struct {
	Name string
	Type uint16
	// RestoreReply turns their reply into one to the client's question.
	RestoreReply func(reply *mdns.Msg, client mdns.Question)
}

// Denial keeps a client from an answer.
type Denial struct {
	Rcode int
	Drop  bool // there is no reply
}

// Reply is the answer to a question.
type Reply struct {
	Rcode             int
	Answer, Ns, Extra []mdns.RR
	Err               error // why the plugin has failed, for the log
	Recursive         bool  // it stands in for an upstream's answer, so it has the flag RA
}

// AddAddrs adds the addresses that have the type of the question.
func (r *Reply) AddAddrs(q *Query, ttl uint32, addrs []netip.Addr) {
	header := mdns.RR_Header{Name: q.Name.String(), Rrtype: q.Type, Class: mdns.ClassINET, Ttl: ttl}
	for _, a := range addrs {
		switch {
		case a.Is4() && q.Type == mdns.TypeA:
			r.Answer = append(r.Answer, &mdns.A{Hdr: header, A: a.AsSlice()})
		case a.Is6() && q.Type == mdns.TypeAAAA:
			r.Answer = append(r.Answer, &mdns.AAAA{Hdr: header, AAAA: a.AsSlice()})
		}
	}
}

// ClusterLookup answers from the cluster's names. A name outside their zones goes on to the next plugin.
type ClusterLookup struct {
	PrimaryDomain string // wire name of the domain of the targets of PTR records; "": the cluster domain
	Fallthrough   Zones  // in which a name that does not exist goes on too
}
