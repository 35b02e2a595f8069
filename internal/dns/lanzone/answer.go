package lanzone

import (
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/directive"
)

// recordTTL is in seconds, also for names that do not exist. It is short, because people try a name right after they have
// created it.
const recordTTL = 5

// Answer answers a query. It refuses every name outside the zone.
func (z *Zone) Answer(q directive.Query) *directive.Reply {
	wire, name := string(q.Name.Wire()), q.Name.String()
	key := reverseLabels(wire)
	if !strings.HasPrefix(key, z.apexKey) {
		return &directive.Reply{Rcode: mdns.RcodeRefused}
	}
	if key == z.apexKey && q.Type == mdns.TypeSOA {
		return &directive.Reply{Answer: z.soaRecords()}
	}

	addrs, exists := z.lookupAddrs(wire, strings.TrimSuffix(name, "."))
	reply := new(directive.Reply)
	for _, a := range addrs {
		switch {
		case a.Is4() && (q.Type == mdns.TypeA || q.Type == mdns.TypeANY):
			reply.Answer = append(reply.Answer, &mdns.A{Hdr: newRRHeader(name, mdns.TypeA), A: a.AsSlice()})
		case a.Is6() && (q.Type == mdns.TypeAAAA || q.Type == mdns.TypeANY):
			reply.Answer = append(reply.Answer, &mdns.AAAA{Hdr: newRRHeader(name, mdns.TypeAAAA), AAAA: a.AsSlice()})
		}
	}

	if len(reply.Answer) == 0 {
		reply.Ns = z.soaRecords()
	}
	if !exists && key != z.apexKey && !z.hasNamesBelow(key) {
		reply.Rcode = mdns.RcodeNameError
	}
	return reply
}

// lookupAddrs tries a name of the zone, and then its wildcards from the longest to the shortest, as the proxy does. Unlike
// in a zone file, a longer name hides no wildcard: otherwise any namespace could remove the names of another one.
func (z *Zone) lookupAddrs(wire, name string) (addrs []netip.Addr, exists bool) {
	key := reverseLabels(wire)
	for labels, wildcard := 0, ""; ; labels, wildcard = labels+1, "\x01*" {
		if e, ok := z.names.Get(key + wildcard); ok {
			if addrs, exists = z.addrsOf(e, name, labels); exists {
				return addrs, true
			}
		}
		if key == z.apexKey {
			return nil, false
		}
		first := 1 + int(wire[0])
		key, wire = key[:len(key)-first], wire[first:]
	}
}

// addrsOf returns the addresses of the owner's first object that has some. A route has those of all its Gateways.
func (z *Zone) addrsOf(e *nameEntry, name string, wildcardLabels int) (addrs []netip.Addr, exists bool) {
	for i, c := range e.claims {
		if len(addrs) > 0 && c.object != e.claims[i-1].object {
			break
		}
		if c.object.Namespace == e.owner && c.coversName(z.snapshot, name, wildcardLabels) {
			addrs = append(addrs, c.statusAddrs(z.snapshot)...)
			exists = true
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), exists
}

// hasNamesBelow reports whether there are longer names. Resolvers take NXDOMAIN to mean that there are none (RFC 8020).
func (z *Zone) hasNamesBelow(key string) bool {
	for next := range z.names.From(key + "\x00") {
		return strings.HasPrefix(next, key)
	}
	return false
}

func (z *Zone) soaRecords() []mdns.RR {
	apex := mdns.Fqdn(z.name)
	return []mdns.RR{&mdns.SOA{
		Hdr:     newRRHeader(apex, mdns.TypeSOA),
		Ns:      apex,
		Mbox:    "nobody.invalid.", // as in RFC 6303
		Serial:  uint32(z.snapshot.Revision),
		Refresh: 7200,
		Retry:   1800,
		Expire:  86400,
		Minttl:  recordTTL,
	}}
}

func newRRHeader(name string, rrtype uint16) mdns.RR_Header {
	return mdns.RR_Header{Name: name, Rrtype: rrtype, Class: mdns.ClassINET, Ttl: recordTTL}
}
