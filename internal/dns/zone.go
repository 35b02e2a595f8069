// Package dns turns a Snapshot into DNS records, and stores them as wire-format answers that are ready to send.
//
// A Table holds an immutable tree of names behind an atomic pointer. Readers take a View, and never block or allocate.
// The writer replaces only the few shards that a change of Services touches. Answers follow the Kubernetes DNS
// specification (kubernetes/dns docs/specification.md, 1.1.0). Where that leaves a case open, they follow CoreDNS's
// kubernetes plugin. Owner names are compression pointers to the question, which preserves the client's letter case.
//
//	zone.go      Zone: the domains that the cluster is authoritative for
//	options.go   the options of CoreDNS's kubernetes plugin
//	records.go   computes the records of a Service
//	render.go    renders records in wire format
//	address.go   renders PTR records and names such as 10-244-1-5 on demand
//	tree.go      all names and addresses at one revision
//	index.go     the copy-on-write hash table that the tree uses
//	table.go     Table: applies snapshots in the phases of package apply
//	recovery.go  recovers the table after a panic
//	name.go      parses and formats names
//	answer.go    answers a query
//	wire.go      walks the records of a message
//	miss.go      classifies names that do not exist, and finds similar Services
//	domains.go   answers in extra domains, from the records of the cluster domain
//	resolve.go   resolves names for callers in this process
//	text.go      prints all records
//	state.go     encodes a table and its changes, to be saved on disk
//	restore.go   restores a table from saved state
//	explain.go   explains why a name has no address
//
// This package opens no sockets and forwards no queries; see package server for that.
package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// Zone describes the names that the cluster is authoritative for. Queries for them are not forwarded.
type Zone struct {
	// Domain is the cluster domain, such as "cluster.local".
	Domain string
	// ReverseCIDRs lists the Service and pod ranges, whose reverse zones also belong to the cluster. See also
	// Options.ReverseZones.
	ReverseCIDRs []netip.Prefix
	// NameserverAddrs lists the addresses of the DNS service, which ns.dns.DOMAIN resolves to.
	NameserverAddrs []netip.Addr
	// DNSService is the DNS Service. If it has addresses, the NS record points to it.
	DNSService model.ServiceName
	Options    Options
}

// zone is a validated Zone, with its domain in wire format.
type zone struct {
	domain          string // lower-case wire name, including the root label
	labelCount      int    // number of labels in domain, not counting the root
	reverseCIDRs    []netip.Prefix
	nameserverAddrs []netip.Addr
	dnsService      model.ServiceName
	options         Options
	ttl             uint32
	hasNestedDomain bool // an extra domain is a subdomain of domain, and takes precedence for its names
}

func newZone(z Zone) (*zone, error) {
	domain, ok := ParseName(z.Domain)
	if !ok || domain == rootName {
		return nil, fmt.Errorf("cluster domain %q is not a domain name", z.Domain)
	}

	parsed := &zone{
		domain:          domain,
		labelCount:      countLabels(domain),
		reverseCIDRs:    z.ReverseCIDRs,
		nameserverAddrs: z.NameserverAddrs,
		dnsService:      z.DNSService,
	}
	parsed.setOptions(z.Options)
	return parsed, nil
}

func (z *zone) setOptions(options Options) {
	z.options = options
	z.ttl = options.effectiveTTL()
	z.hasNestedDomain = slices.ContainsFunc(options.ExtraDomains, func(domain string) bool {
		return strings.HasSuffix(domain, z.domain)
	})
}

// countLabels returns the number of labels in a wire name, not counting the root.
func countLabels(wire string) (n int) {
	for i := 0; wire[i] != 0; i += 1 + int(wire[i]) {
		n++
	}
	return n
}

// qualify returns the wire name that consists of labels and the cluster domain, or "" if that is not a valid name.
func (z *zone) qualify(labels ...string) string {
	return prependLabels(z.domain, labels...)
}

// serviceWireName returns the wire name SERVICE.NAMESPACE.svc.DOMAIN, or "" if that is not a valid name.
func (z *zone) serviceWireName(name model.ServiceName) string {
	return z.qualify(name.Name, name.Namespace, "svc")
}

// prependLabels converts labels to lower case and puts them in front of the wire name suffix. It returns "" if suffix
// or a label is empty, or if a label or the result is too long.
func prependLabels(suffix string, labels ...string) string {
	length := len(suffix)
	for _, label := range labels {
		if label == "" || len(label) > maxLabelLen {
			return ""
		}
		length += 1 + len(label)
	}
	if suffix == "" || length > maxNameLen {
		return ""
	}

	var b strings.Builder
	b.Grow(length)
	for _, label := range labels {
		b.WriteByte(byte(len(label)))
		for i := range len(label) {
			b.WriteByte(toLower(label[i]))
		}
	}
	b.WriteString(suffix)
	return b.String()
}

// ReverseName returns the wire name of an address in in-addr.arpa or ip6.arpa.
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

// matchZone finds the most specific cluster domain or reverse zone that contains n. depth is the number of labels in
// front of the zone, such as 3 for web.prod.svc.cluster.local. extraDomain is set if the zone is one of
// Options.ExtraDomains.
func (z *zone) matchZone(n *Name) (depth int, extraDomain string, ok bool) {
	depth, ok = n.depthBelow(z.domain, z.labelCount)
	if ok && !z.hasNestedDomain {
		return depth, "", true
	}

	// Prefer the most specific domain, which is the one with the fewest labels of n in front of it.
	for _, domain := range z.options.ExtraDomains {
		domainDepth, contains := n.depthBelow(domain, countLabels(domain))
		if contains && (!ok || domainDepth < depth) {
			depth = domainDepth
			extraDomain = domain
			ok = true
		}
	}
	if ok {
		return depth, extraDomain, true
	}

	for _, cidr := range z.reverseCIDRs {
		if depth, ok := n.matchReverseZone(cidr); ok {
			return depth, "", true
		}
	}
	for _, apex := range z.options.ReverseZones {
		if depth, ok := n.depthBelow(apex, countLabels(apex)); ok {
			return depth, "", true
		}
	}
	return 0, "", false
}

// depthBelow reports whether n is equal to or below the wire name apex, and returns how many labels n has below it.
func (n *Name) depthBelow(apex string, apexLabels int) (depth int, ok bool) {
	depth = n.labelCount - apexLabels
	return depth, depth >= 0 && string(n.suffixFrom(depth)) == apex
}
