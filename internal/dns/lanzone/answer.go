package lanzone

import (
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/directive"
)

// ttl is in seconds, also for names that do not exist. It is short, because people try a name right after they have
// created it.
const ttl = 5

// Answer answers a query. It refuses every name outside the zone.
func (z *Zone) Answer(q directive.Query) *directive.Reply {
	wire, name := string(q.Name.Wire()), q.Name.String()
	key := keyOf(wire)
	if !strings.HasPrefix(key, z.apex) {
		return &directive.Reply{Rcode: mdns.RcodeRefused}
	}
	if key == z.apex && q.Type == mdns.TypeSOA {
		return &directive.Reply{Answer: z.soa()}
	}

	addrs, exists := z.lookup(wire, strings.TrimSuffix(name, "."))
	reply := new(directive.Reply)
	for _, a := range addrs {
		switch {
		case a.Is4() && (q.Type == mdns.TypeA || q.Type == mdns.TypeANY):
			reply.Answer = append(reply.Answer, &mdns.A{Hdr: header(name, mdns.TypeA), A: a.AsSlice()})
		case a.Is6() && (q.Type == mdns.TypeAAAA || q.Type == mdns.TypeANY):
			reply.Answer = append(reply.Answer, &mdns.AAAA{Hdr: header(name, mdns.TypeAAAA), AAAA: a.AsSlice()})
		}
	}

	if len(reply.Answer) == 0 {
		reply.Ns = z.soa()
	}
	if !exists && key != z.apex && !z.hasBelow(key) {
		reply.Rcode = mdns.RcodeNameError
	}
	return reply
}

// lookup tries a name of the zone, and then its wildcards from the longest to the shortest, as the proxy does. Unlike
// in a zone file, a longer name hides no wildcard: otherwise any namespace could remove the names of another one.
func (z *Zone) lookup(wire, name string) (addrs []netip.Addr, exists bool) {
	key := keyOf(wire)
	for labels, wildcard := 0, ""; ; labels, wildcard = labels+1, "\x01*" {
		if e, ok := z.names.Get(key + wildcard); ok {
			if addrs, exists = z.addrsOf(e, name, labels); exists {
				return addrs, true
			}
		}
		if key == z.apex {
			return nil, false
		}
		first := 1 + int(wire[0])
		key, wire = key[:len(key)-first], wire[first:]
	}
}

// addrsOf returns the addresses of the owner's first object that has some. A route has those of all its Gateways.
func (z *Zone) addrsOf(e *entry, name string, labels int) (addrs []netip.Addr, exists bool) {
	for i, c := range e.claims {
		if len(addrs) > 0 && c.by != e.claims[i-1].by {
			break
		}
		if c.by.Namespace == e.owner && c.covers(z.snapshot, name, labels) {
			addrs = append(addrs, c.addrs(z.snapshot)...)
			exists = true
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), exists
}

// hasBelow reports whether there are longer names. Resolvers take NXDOMAIN to mean that there are none (RFC 8020).
func (z *Zone) hasBelow(key string) bool {
	for next := range z.names.From(key + "\x00") {
		return strings.HasPrefix(next, key)
	}
	return false
}

func (z *Zone) soa() []mdns.RR {
	apex := mdns.Fqdn(z.name)
	return []mdns.RR{&mdns.SOA{
		Hdr:     header(apex, mdns.TypeSOA),
		Ns:      apex,
		Mbox:    "nobody.invalid.", // as in RFC 6303
		Serial:  uint32(z.snapshot.Revision),
		Refresh: 7200,
		Retry:   1800,
		Expire:  86400,
		Minttl:  ttl,
	}}
}

func header(name string, kind uint16) mdns.RR_Header {
	return mdns.RR_Header{Name: name, Rrtype: kind, Class: mdns.ClassINET, Ttl: ttl}
}
