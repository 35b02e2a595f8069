package corefile

import (
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/model"
)

var hostsPlugin = plugin{
	name:       "hosts",
	parse:      (*parser).parseHosts,
	onRepeat:   repeatMerged,
	takesZones: true,
	doc: "`ttl`, `fallthrough`, `fallthrough_unsupported`, `no_reverse`, wildcards, and files from the " +
		"ConfigMaps. `/etc/hosts` is not read",
}

// parseHosts parses a hosts directive. CoreDNS allows only one per server block. minato merges several, so that entries
// in coredns-custom work alongside the entries that a distribution ships.
func (p *parser) parseHosts(l *line) error {
	files := l.words[1:min(2, len(l.words))] // the first argument is a file, even if it looks like a zone
	zones, err := l.parseZones(l.words[1+len(files):])
	if err != nil {
		return err
	}

	// The zones default to those of the server block. Without that limit, a PTR query could return a name that belongs to
	// another server block.
	if len(zones) == 0 && !slices.Contains(p.blockZones, ".") {
		zones = p.blockZones
	}
	if len(files) == 0 && p.env.CoreDNSHasFile(DefaultHostsFile) {
		p.warnMissingHostsFile(l, DefaultHostsFile)
	}

	list := p.hostsListFor(zones)
	for _, file := range files {
		text, ok := p.files[path.Base(file)]
		if !ok {
			p.warnMissingHostsFile(l, file)
			continue
		}
		if err := p.addParseCost(l, len(text)/8); err != nil { // estimate one word per 8 bytes of the file
			return err
		}

		for fileLine := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
			words, _, _ := strings.Cut(fileLine, "#")
			addHostsEntry(list, strings.Fields(words)) // malformed lines are ignored, as in /etc/hosts
		}
	}

	return p.parseHostsBlock(l, list)
}

// parseHostsBlock adds the options and inline entries in the block of a hosts directive to list.
func (p *parser) parseHostsBlock(l *line, list *Hosts) error {
	afterFallthrough := false
	for _, entry := range l.block {
		switch words := entry.words; words[0] {
		case "fallthrough":
			optionZones, err := entry.fallthroughZones()
			if err != nil {
				return err
			}
			list.Fallthrough = append(list.Fallthrough, optionZones...)
			afterFallthrough = true
		case "fallthrough_unsupported":
			list.FallthroughUnsupported = true
		case "ttl":
			n, err := parseNumberArg(entry, 65535)
			if err != nil {
				return err
			}
			list.TTL = n
		case "no_reverse":
			list.NoReverse = true
		case "reload": // accepted and ignored
		default:
			if !addHostsEntry(list, words) {
				p.warn(entry, "hosts: %q is not an address followed by names; only its valid names count", strings.Join(words, " "))
			} else if afterFallthrough {
				p.noteDifference(entry, "hosts: minato accepts this line after fallthrough, but CoreDNS refuses it")
			}
		}
	}
	return nil
}

// DefaultHostsFile is the file that CoreDNS reads when a hosts directive names no file.
const DefaultHostsFile = "/etc/hosts"

// warnMissingHostsFile warns that a hosts file is not in the ConfigMaps. The warning counts as harmless if the CoreDNS
// pod does not have the file either. Users often name a dummy file, because the syntax requires a file before the
// zones.
func (p *parser) warnMissingHostsFile(l *line, file string) {
	problem := model.DNSProblem{
		Code: codeHostsFileMissing,
		Text: "hosts: file " + file + " is in none of the ConfigMaps, so only the lines in the block count",
	}
	if p.env.CoreDNSHasFile(file) {
		problem.Code = ""
		problem.Advice = "CoreDNS's pod has names in this file; copy them into a key of ConfigMap coredns, " +
			"and give hosts that file"
	}
	p.warnProblem(l, problem)
}

// hostsListFor returns the current server block's hosts list for zones, and creates it if necessary.
func (p *parser) hostsListFor(zones []string) *Hosts {
	lists := findOrAddPlugin(p, "hosts", new(HostsLists))
	i := slices.IndexFunc(*lists, func(h Hosts) bool { return slices.Equal(h.Zones, zones) })
	if i < 0 {
		i = len(*lists)
		*lists = append(*lists, Hosts{Zones: zones, TTL: 3600, Addrs: map[string][]netip.Addr{}})
	}
	return &(*lists)[i]
}

// addHostsEntry adds one hosts file line, split into words. It reports whether the line is an address followed by valid
// names.
func addHostsEntry(hosts *Hosts, words []string) bool {
	if len(words) < 2 {
		return false
	}

	addr, err := netip.ParseAddr(words[0])
	if err != nil {
		return false
	}

	addr = addr.WithZone("").Unmap()
	valid := true
	for _, name := range words[1:] {
		if _, ok := dns.ParseName(name); !ok {
			valid = false
			continue
		}

		name = strings.ToLower(name)
		if name != "." {
			name = strings.TrimSuffix(name, ".")
		}
		if hosts.Addrs[name] == nil {
			hosts.NameOrder = append(hosts.NameOrder, name)
		}
		if len(hosts.Addrs[name]) > maxAddrsToDeduplicate || !slices.Contains(hosts.Addrs[name], addr) {
			hosts.Addrs[name] = append(hosts.Addrs[name], addr)
		}
	}
	return valid
}

// maxAddrsToDeduplicate is the number of addresses per name above which duplicates are no longer detected. This keeps
// parsing a long list fast.
const maxAddrsToDeduplicate = 256

// Hosts maps names to addresses, like /etc/hosts.
type Hosts struct {
	Zones     []string // names outside these zones are ignored; empty means all zones
	Addrs     map[string][]netip.Addr
	NameOrder []string // the keys of Addrs, in the order of PTR answers; empty means alphabetical
	TTL       int      // seconds
	// Fallthrough lists the zones in which an unlisted name goes to the next plugin. Outside them it gets SERVFAIL, as in
	// CoreDNS.
	Fallthrough            []string
	NoReverse              bool // do not answer PTR queries
	FallthroughUnsupported bool // query types other than A, AAAA and PTR fall through, even for listed names
}

// compiledHosts is a Hosts list prepared for lookups. Its map keys are names in wire format.
type compiledHosts struct {
	zones                  directive.Zones
	addrs                  map[string][]netip.Addr
	wildcards              map[string][]netip.Addr // addresses of the entry *.NAME, by NAME
	hostsByReverseName     map[string][]string     // host names, by the reverse name of their address
	ttl                    uint32
	fallthroughZones       directive.Zones
	fallthroughUnsupported bool
}

// HostsLists holds the hosts lists of a server block. The first list that contains a name answers for it.
type HostsLists []Hosts

// Compile implements directive.Plugin.
func (lists HostsLists) Compile() (directive.Handler, error) {
	return compileRules(lists, Hosts.compile, answerFromHosts)
}

// HostsEntries returns the number of names in all lists, for the metric coredns_hosts_entries.
func (lists HostsLists) HostsEntries() (n int) {
	for _, h := range lists {
		n += len(h.Addrs)
	}
	return n
}

func (h Hosts) compile() (compiled *compiledHosts, err error) {
	compiled = &compiledHosts{
		addrs:                  map[string][]netip.Addr{},
		wildcards:              map[string][]netip.Addr{},
		hostsByReverseName:     map[string][]string{},
		ttl:                    uint32(h.TTL),
		fallthroughUnsupported: h.FallthroughUnsupported,
	}
	if compiled.zones, err = directive.ParseZones(h.Zones); err != nil {
		return nil, fmt.Errorf("hosts: %w", err)
	}
	if compiled.fallthroughZones, err = directive.ParseZones(h.Fallthrough); err != nil {
		return nil, fmt.Errorf("hosts: fallthrough: %w", err)
	}

	if len(h.NameOrder) == 0 {
		h.NameOrder = slices.Sorted(maps.Keys(h.Addrs))
	}

	for _, name := range h.NameOrder {
		addrs := h.Addrs[name]
		wire, ok := dns.ParseName(name)
		if !ok {
			return nil, fmt.Errorf("hosts: %q is not a domain name", name)
		}
		if !compiled.coversName([]byte(wire)) {
			continue // as in CoreDNS, a name outside the zones gets no records, not even a PTR
		}
		if parent, ok := strings.CutPrefix(wire, "\x01*"); ok { // a first label of "*", in wire format
			compiled.wildcards[parent] = addrs
			continue
		}

		compiled.addrs[wire] = addrs
		for _, a := range addrs {
			if !h.NoReverse {
				reverse := dns.ReverseName(a)
				compiled.hostsByReverseName[reverse] = append(compiled.hostsByReverseName[reverse],
					mdns.Fqdn(strings.ToLower(name)))
			}
		}
	}
	return compiled, nil
}

// coversName reports whether a name in wire format is in the zones of the list.
func (h *compiledHosts) coversName(name []byte) bool {
	return len(h.zones) == 0 || h.zones.Contains(name)
}

// answerFromHosts answers q from the first hosts list that contains its name. For an unlisted name, it returns nil to
// pass q to the next plugin.
//
// As in CoreDNS, an unlisted name inside a list's zones gets SERVFAIL instead, unless a fallthrough option covers it.
func answerFromHosts(lists []*compiledHosts, q *directive.Query) directive.Action {
	wire := q.Name.Wire()
	// A PTR query is looked up in all lists, whatever their zones, and always falls through if it is not found.
	isPTRQuery := q.Type == mdns.TypePTR
	inSomeList := false
	fallsThrough := isPTRQuery
	for _, h := range lists {
		if !h.coversName(wire) && !isPTRQuery {
			continue
		}

		exact := h.addrs[string(wire)]
		wildcard := h.wildcards[string(parentName(wire))]
		names := h.hostsByReverseName[string(wire)]

		// The option fallthrough_unsupported passes query types other than A and AAAA to the next plugin, even for a listed
		// name.
		typeFallsThrough := h.fallthroughUnsupported && q.Type != mdns.TypeA && q.Type != mdns.TypeAAAA &&
			h.fallthroughZones.Contains(wire)
		hasAddrs := !typeFallsThrough && (exact != nil || wildcard != nil)
		if (isPTRQuery && names != nil) || (!isPTRQuery && hasAddrs) {
			return h.buildReply(q, exact, wildcard, names)
		}

		inSomeList = true
		fallsThrough = fallsThrough || h.fallthroughZones.Contains(wire)
	}

	if !inSomeList || fallsThrough {
		return nil
	}
	return &directive.Reply{Rcode: mdns.RcodeServerFailure}
}

// parentName strips the first label from a name in wire format. For the root, the result is empty.
func parentName(wire []byte) []byte { return wire[1+int(wire[0]):] }

// buildReply builds the reply for a name in the hosts list. exact holds the name's own addresses. wildcard holds those
// of a matching "*" entry, which are used if exact has none of the queried family. names answers a PTR query.
func (h *compiledHosts) buildReply(q *directive.Query, exact, wildcard []netip.Addr, names []string) *directive.Reply {
	reply := &directive.Reply{}
	reply.AddAddrs(q, h.ttl, exact)
	if len(reply.Answer) == 0 {
		reply.AddAddrs(q, h.ttl, wildcard)
	}

	if q.Type == mdns.TypePTR {
		header := mdns.RR_Header{Name: q.Name.String(), Rrtype: q.Type, Class: mdns.ClassINET, Ttl: h.ttl}
		for _, n := range names {
			reply.Answer = append(reply.Answer, &mdns.PTR{Hdr: header, Ptr: n})
		}
	}
	return reply
}
