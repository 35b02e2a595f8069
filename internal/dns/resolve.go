package dns

import (
	"net/netip"
	"strings"

	mdns "github.com/miekg/dns"
)

// Resolution is the result that a client gets when it looks up the addresses of a name.
type Resolution struct {
	Exists        bool         // the response code is NOERROR, although there may be no addresses
	NeedsUpstream bool         // an upstream must resolve the name, or the target of its CNAME
	CNAME         string       // target of the last CNAME, without its final dot; empty if there was none
	Addrs         []netip.Addr // IPv4 and IPv6

	// The remaining fields describe the effect of the Corefile.

	// RewrittenName is the name that was looked up instead, if the query was rewritten.
	RewrittenName string
	// AnsweredBy is the directive that answered: hosts, template or acl. It is "forward" if no directive handles the name.
	AnsweredBy string
	// Upstreams lists the servers that a name outside the cluster is forwarded to. Empty means the host's resolvers.
	Upstreams []netip.AddrPort
}

// AddRecord adds an A, AAAA or CNAME record to the result. It ignores other types.
func (r *Resolution) AddRecord(rr mdns.RR) {
	switch rr := rr.(type) {
	case *mdns.A:
		r.Addrs = append(r.Addrs, netip.AddrFrom4([4]byte(rr.A.To4())))
	case *mdns.AAAA:
		r.Addrs = append(r.Addrs, netip.AddrFrom16([16]byte(rr.AAAA)))
	case *mdns.CNAME:
		r.CNAME = strings.TrimSuffix(rr.Target, ".")
	}
}

// Resolve looks up the addresses of a fully qualified name in the table. It gives callers in this process the same
// answer as the server would.
func (v View) Resolve(name string) Resolution {
	wire, ok := ParseName(name)
	if !ok {
		return Resolution{}
	}

	var result Resolution
	for _, qtype := range []uint16{TypeA, TypeAAAA} {
		// Build a query and answer it as the server does. The answer's records are appended behind the query.
		query := newQueryMessage(wire, qtype)
		var qname Name
		qname.Parse(query[headerLen:])
		msg, answer := v.AppendAnswer(query, &qname, qtype, maxMessageLen, 0)

		if !answer.NeedsUpstream && answer.Rcode == RcodeSuccess {
			result.Exists = true
		}
		if answer.NeedsUpstream || answer.CNAMETarget != "" {
			result.NeedsUpstream = true
		}
		for _, rr := range unpackAnswers(msg[:len(query)], answer.Answers, msg[len(query):]) {
			result.AddRecord(rr)
		}
	}
	return result
}
