package lanzone

import (
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/directive"
	"minato/internal/text/tld"
)

// recordTTL is the TTL in seconds of all answers, including negative ones. It is short, because users often try a name
// right after creating it.
const recordTTL = 5

// Answer returns the reply to a query. Queries for names outside the zone get REFUSED.
func (z *Zone) Answer(q directive.Query) *directive.Reply {
	wire := string(q.Name.Wire())
	name := q.Name.String()
	key := reverseLabels(wire)
	if !strings.HasPrefix(key, z.apexKey) {
		return &directive.Reply{Rcode: mdns.RcodeRefused}
	}
	if key == z.apexKey && q.Type == mdns.TypeSOA {
		return &directive.Reply{Answer: z.soaRecords()}
	}

	addrs, exists := z.lookupAddrs(wire, strings.TrimSuffix(name, "."))
	wantsA := q.Type == mdns.TypeA || q.Type == mdns.TypeANY
	wantsAAAA := q.Type == mdns.TypeAAAA || q.Type == mdns.TypeANY

	reply := new(directive.Reply)
	for _, addr := range addrs {
		switch {
		case addr.Is4() && wantsA:
			reply.Answer = append(reply.Answer, &mdns.A{Hdr: newRRHeader(name, mdns.TypeA), A: addr.AsSlice()})
		case addr.Is6() && wantsAAAA:
			reply.Answer = append(reply.Answer, &mdns.AAAA{Hdr: newRRHeader(name, mdns.TypeAAAA), AAAA: addr.AsSlice()})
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

// lookupAddrs returns the addresses of a name in the zone, which is given both in wire format and as text. Like the
// Ingress proxy, it tries the exact name first, and then wildcards from the longest to the shortest.
//
// Unlike in a zone file, a wildcard applies even if a closer parent of the name exists. Otherwise any namespace could
// break the names of another one by claiming such a parent. But a wildcard never stands for an outside name, which a
// client that searches the zone asks for as www.example.com.ZONE.
func (z *Zone) lookupAddrs(wire, name string) (addrs []netip.Addr, exists bool) {
	const wildcardLabel = "\x01*"

	key := reverseLabels(wire)
	candidate := key
	for wildcardLabels := 0; ; wildcardLabels++ {
		if entry, ok := z.names.Get(candidate); ok {
			addrs, exists = z.addrsOf(entry, name, wildcardLabels)
			if exists {
				return addrs, true
			}
		}
		if key == z.apexKey {
			return nil, false
		}

		// Try the next shorter wildcard, such as *.example.lan after *.b.example.lan. key holds the labels in reverse order,
		// so it loses the label at its end.
		labelLen := 1 + int(wire[0])
		if wildcardLabels > 0 && tld.IsKnown(wire[1:labelLen]) {
			return nil, false
		}
		wire = wire[labelLen:]
		key = key[:len(key)-labelLen]
		candidate = key + wildcardLabel
	}
}

// addrsOf returns the addresses of a name. They come from the first Service, Ingress, Gateway or route that claims the
// name, is in the namespace that owns it, and has addresses. A route has the addresses of all its Gateways. exists is
// true if the name is claimed, even without addresses.
func (z *Zone) addrsOf(entry *nameEntry, name string, wildcardLabels int) (addrs []netip.Addr, exists bool) {
	for i, c := range entry.claims {
		// Use the addresses of only one object. An object may have several claims, which are next to each other in the list.
		if len(addrs) > 0 && c.object != entry.claims[i-1].object {
			break
		}
		if c.object.Namespace == entry.owner && c.coversName(z.snapshot, name, wildcardLabels) {
			addrs = append(addrs, c.statusAddrs(z.snapshot)...)
			exists = true
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), exists
}

// hasNamesBelow reports whether the zone has names below the given key. Such a name must not get NXDOMAIN, because
// resolvers would conclude that nothing below it exists (RFC 8020).
func (z *Zone) hasNamesBelow(key string) bool {
	// Keys have their labels reversed, so subdomains sort directly after their parent. Checking the next key is enough.
	for next := range z.names.From(key + "\x00") {
		return strings.HasPrefix(next, key)
	}
	return false
}

// soaRecords returns the zone's SOA record, as the contents of a message section.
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
