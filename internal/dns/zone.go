// Package dns turns a Snapshot into names and records, and keeps them as wire answers that are ready to send.
//
// A Table holds one immutable tree of names behind an atomic pointer. Readers take a View, never wait and never
// allocate; the writer replaces the few shards that a change of Services touches. Answers follow the Kubernetes DNS
// specification (kubernetes/dns docs/specification.md, 1.1.0) and, where that is silent, CoreDNS's plugin kubernetes.
// Owner names are pointers to the question, so the spelling of the question is preserved. Explain says of a name why
// it does or does not exist.
//
//	zone.go     Zone: the part of the name space that is the cluster's own
//	options.go  the options of CoreDNS's plugin kubernetes
//	plan.go     computes the names and records of a Service
//	render.go   turns them into answers in wire format
//	address.go  answers for the addresses, on demand: PTR records, and names such as 10-244-1-5
//	tree.go     one state of all names and addresses
//	index.go    finds them, and copies what a change touches
//	table.go    Table: follows the snapshots, in the phases of package apply
//	name.go     the name of a question
//	answer.go   answers a question
//	domains.go  answers in further domains, from the records of the cluster domain
//	resolve.go  answers questions of this process
//	text.go     prints all records
//	state.go    encodes a table and its changes for the disk
//	restore.go  reads them again
//	explain.go  says why a name has no address
//	similar.go  finds names that may be typing errors for one another
//
// It opens no sockets and forwards nothing: package server does.
package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// Zone says which part of the name space is the cluster's own. It is never forwarded.
type Zone struct {
	Domain string // cluster domain, "cluster.local"
	// service and pod ranges, whose reverse zones are the cluster's own too; see Options.ReverseZones
	ReverseCIDRs []netip.Prefix
	Addrs        []netip.Addr // addresses of the DNS service, for ns.dns.DOMAIN
	Service      model.ServiceName
	Options      Options
}

// zone is Zone in wire form.
type zone struct {
	domain          string // lower case, with the root label
	labels          int    // without the root
	reverseCIDRs    []netip.Prefix
	addrs           []netip.Addr
	service         model.ServiceName
	options         Options
	ttl             uint32
	hasNestedDomain bool // a further domain may lie below domain
}

func newZone(z Zone) (*zone, error) {
	domain, ok := ParseName(z.Domain)
	if !ok || domain == "\x00" {
		return nil, fmt.Errorf("cluster domain %q is not a domain name", z.Domain)
	}
	out := &zone{domain: domain, reverseCIDRs: z.ReverseCIDRs, addrs: z.Addrs, service: z.Service, labels: countLabels(domain)}
	out.setOptions(z.Options)
	return out, nil
}

func (z *zone) setOptions(o Options) {
	z.options, z.ttl = o, o.effectiveTTL()
	z.hasNestedDomain = slices.ContainsFunc(o.ExtraDomains, func(d string) bool { return strings.HasSuffix(d, z.domain) })
}

// countLabels counts the labels of a wire name without the root.
func countLabels(wire string) (n int) {
	for i := 0; wire[i] != 0; i += 1 + int(wire[i]) {
		n++
	}
	return n
}

// qualify is the wire name of labels below the domain; "" when it is too long for DNS.
func (z *zone) qualify(labels ...string) string {
	return prependLabels(z.domain, labels...)
}

// prependLabels puts labels in front of a wire name, in lower case; "" when a label or the name is too long or empty.
func prependLabels(suffix string, labels ...string) string {
	length := len(suffix)
	for _, l := range labels {
		if l == "" || len(l) > 63 {
			return ""
		}
		length += 1 + len(l)
	}

	if suffix == "" || length > maxNameLen {
		return ""
	}

	var b strings.Builder
	b.Grow(length)
	for _, l := range labels {
		b.WriteByte(byte(len(l)))
		for i := range len(l) {
			b.WriteByte(toLower(l[i]))
		}
	}

	b.WriteString(suffix)
	return b.String()
}

// ReverseName is the wire name in in-addr.arpa or ip6.arpa that stands for an address.
func ReverseName(a netip.Addr) string {
	if a.Is4() {
		b := a.As4()
		return prependLabels(inAddrArpa, formatOctet(b[3]), formatOctet(b[2]), formatOctet(b[1]), formatOctet(b[0]))
	}
	const hex = "0123456789abcdef"
	b := a.As16()
	out := make([]byte, 0, 64+len(ip6Arpa))
	for i := 15; i >= 0; i-- {
		out = append(out, 1, hex[b[i]&15], 1, hex[b[i]>>4])
	}
	return string(out) + ip6Arpa
}

func formatOctet(b byte) string { return strconv.Itoa(int(b)) }

const (
	inAddrArpa = "\x07in-addr\x04arpa\x00"
	ip6Arpa    = "\x03ip6\x04arpa\x00"
)

// matchZone finds the longest zone of ours that holds the name. front is the number of labels in front of its apex. further
// is the apex if it is one of Options.ExtraDomains.
func (z *zone) matchZone(n *Name) (depth int, extraDomain string, ok bool) {
	depth = n.labels - z.labels
	ok = depth >= 0 && string(n.suffixFrom(depth)) == z.domain
	if ok && !z.hasNestedDomain {
		return depth, "", true
	}

	for _, apex := range z.options.ExtraDomains {
		if i := n.labels - countLabels(apex); i >= 0 && (!ok || i < depth) && string(n.suffixFrom(i)) == apex {
			depth = i
			extraDomain = apex
			ok = true
		}
	}

	if ok {
		return depth, extraDomain, true
	}

	for _, p := range z.reverseCIDRs {
		if depth, ok := n.matchReverseZone(p); ok {
			return depth, "", true
		}
	}

	for _, apex := range z.options.ReverseZones {
		depth = n.labels - countLabels(apex)
		if depth >= 0 && string(n.suffixFrom(depth)) == apex {
			return depth, "", true
		}
	}
	return 0, "", false
}
