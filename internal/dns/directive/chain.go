package directive

import (
	"log/slog"
	"net/netip"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// Plugin is the parsed configuration of one plugin, such as hosts or rewrite, in one server block.
type Plugin interface {
	Compile() (Handler, error)
}

// Step adds a Plugin to the chain of a server block.
type Step struct {
	ServerZone string // zone of the server block
	Name       string // name of the directive
	Plugin     Plugin
}

// Handler returns the Action to take for a query, or nil to pass the query to the next plugin. It must be safe for
// concurrent use. It must not do I/O, because the explain command calls it too.
type Handler func(*Query) Action

// CompiledStep is one link in the plugin chain of a Block.
type CompiledStep struct {
	Name   string
	Handle Handler
}

// Query is a client's DNS query, as plugins see it.
type Query struct {
	Name   *dns.Name
	Type   uint16
	Client netip.Addr
}

// Action is a Handler's decision about a query. Package server executes it, and Blocks.Resolve predicts its result.
type Action interface{ action() }

func (Observer) action()       {}
func (*QueryRewrite) action()  {}
func (*Denial) action()        {}
func (*Reply) action()         {}
func (*ClusterLookup) action() {}
func (*Route) action()         {}

// Observer is an Action that is called with the reply of the later plugins, in wire format. The reply is empty if the
// query was dropped.
type Observer func(log *slog.Logger, q *Query, reply []byte)

// QueryRewrite is an Action that changes the name or type of the query for the later plugins.
type QueryRewrite struct {
	Name string
	Type uint16
	// RestoreReply converts the reply to the rewritten query into a reply to the client's original question.
	RestoreReply func(reply *mdns.Msg, client mdns.Question)
}

// Denial is an Action that rejects the query with a response code, or drops it.
type Denial struct {
	Rcode int
	Drop  bool // send no reply at all
}

// Reply is an Action that answers the query with the given records.
type Reply struct {
	Rcode              int
	Answer, Ns, Extra  []mdns.RR
	Err                error // set if the plugin failed; the server logs it
	RecursionAvailable bool  // the reply replaces an upstream's answer, so it gets the RA flag
}

// AddAddrs adds an A or AAAA record for each address whose family matches the query type.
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

// ClusterLookup is an Action that answers from the cluster's records. A name outside the cluster's zones is passed to
// the next plugin.
type ClusterLookup struct {
	PrimaryDomain string // wire name of the domain that PTR records point into; empty means the cluster domain
	Fallthrough   Zones  // zones in which nonexistent names are passed to the next plugin too
}
