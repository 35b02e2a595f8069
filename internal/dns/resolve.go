package dns

import (
	"net/netip"
	"strings"

	mdns "github.com/miekg/dns"
)

// Resolution is what a client learns when it asks for the addresses of a name.
type Resolution struct {
	Exists        bool         // NOERROR, perhaps without an address
	NeedsUpstream bool         // the name, or where its CNAME leads, is for an upstream to answer
	CNAME         string       // the last alias followed, without its final dot; empty when there was none
	Addrs         []netip.Addr // of both families

	// What a Corefile has done.
	RewrittenName string // the name that was looked up instead
	// the directive that has answered: hosts, template or acl; forward if none takes the name
	AnsweredBy string
	Upstreams  []netip.AddrPort // the upstreams for a name outside; none: those of the machine
}

// AddRecord takes the address or the alias of a record.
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

// Resolve answers a fully qualified name as the server would, for programs in this process.
func (v View) Resolve(name string) (r Resolution) {
	wire, ok := ParseName(name)
	if !ok {
		return r
	}

	for _, qtype := range []uint16{TypeA, TypeAAAA} {
		query := newQueryMessage(wire, qtype)
		var n Name
		n.Parse(query[headerLen:])
		msg, answer := v.AppendAnswer(query, &n, qtype, maxMessageLen, 0)
		r.Exists = r.Exists || (!answer.NeedsUpstream && answer.Rcode == RcodeSuccess)
		r.NeedsUpstream = r.NeedsUpstream || answer.NeedsUpstream || answer.CNAMETarget != ""
		for _, rr := range unpackAnswers(msg[:len(query)], answer.Answers, msg[len(query):]) {
			r.AddRecord(rr)
		}
	}
	return r
}
