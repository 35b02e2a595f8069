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

// parseHosts reads names with their addresses. CoreDNS allows one list in a server block. minato joins several, so that a
// list in coredns-custom works beside the one that a distribution ships.
func (r *parser) parseHosts(l *line) error {
	files := l.words[1:min(2, len(l.words))] // the first argument is a file, even if it looks like a zone
	zones, err := l.parseZones(l.words[1+len(files):])
	if err != nil {
		return err
	}
	if len(zones) == 0 && !slices.Contains(r.blockZones, ".") {
		zones = r.blockZones // otherwise an address could get a name of another server block
	}
	if len(files) == 0 && r.env.CoreDNSHasFile(DefaultHostsFile) {
		r.warnMissingHostsFile(l, DefaultHostsFile)
	}

	list := r.hostsListFor(zones)
	for _, file := range files {
		text, ok := r.files[path.Base(file)]
		if !ok {
			r.warnMissingHostsFile(l, file)
			continue
		}
		if err := r.chargeWork(l, len(text)/8); err != nil {
			return err
		}
		for s := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
			words, _, _ := strings.Cut(s, "#")
			addHostsEntry(list, strings.Fields(words)) // malformed lines are ignored, as in /etc/hosts
		}
	}

	afterFallthrough := false
	for _, s := range l.block {
		switch w := s.words; w[0] {
		case "fallthrough":
			optionZones, err := s.fallthroughZones()
			if err != nil {
				return err
			}
			list.Fallthrough = append(list.Fallthrough, optionZones...)
			afterFallthrough = true
		case "fallthrough_unsupported":
			list.OnlyAddrs = true
		case "ttl":
			n, err := parseNumberArg(s, 65535)
			if err != nil {
				return err
			}
			list.TTL = n
		case "no_reverse":
			list.NoReverse = true
		case "reload":
		default:
			if !addHostsEntry(list, w) {
				r.warn(s, "hosts: %q is not an address followed by names; only its valid names count", strings.Join(w, " "))
			} else if afterFallthrough {
				r.noteDifference(s, "hosts: minato accepts this line after fallthrough, but CoreDNS refuses it")
			}
		}
	}
	return nil
}

// DefaultHostsFile is the file that CoreDNS reads if hosts names none.
const DefaultHostsFile = "/etc/hosts"

// warnMissingHostsFile reports a file that minato cannot read. People name one that does not exist, so that zones can follow.
func (r *parser) warnMissingHostsFile(l *line, file string) {
	p := model.DNSProblem{
		Code: codeHostsFileMissing,
		Text: "hosts: file " + file + " is in none of the ConfigMaps, so only the lines in the block count",
	}
	if r.env.CoreDNSHasFile(file) {
		p.Code = ""
		p.Advice = "CoreDNS's pod has names in this file; copy them into a key of ConfigMap coredns, " +
			"and give hosts that file"
	}
	r.warnProblem(l, p)
}

// hostsListFor finds the list of this server block for zones, or adds one.
func (r *parser) hostsListFor(zones []string) *Hosts {
	lists := pluginConfig(r, "hosts", new(HostsLists))
	i := slices.IndexFunc(*lists, func(h Hosts) bool { return slices.Equal(h.Zones, zones) })
	if i < 0 {
		i = len(*lists)
		*lists = append(*lists, Hosts{Zones: zones, TTL: 3600, Addrs: map[string][]netip.Addr{}})
	}
	return &(*lists)[i]
}

// addHostsEntry adds the names of one line. It reports whether the words are an address followed by names.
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
			hosts.Order = append(hosts.Order, name)
		}
		if len(hosts.Addrs[name]) > maxDedupAddrs || !slices.Contains(hosts.Addrs[name], addr) {
			hosts.Addrs[name] = append(hosts.Addrs[name], addr)
		}
	}
	return valid
}

// maxDedupAddrs is how many addresses of a name are searched for a duplicate, so that a long list takes little time.
const maxDedupAddrs = 256

// Hosts are names with addresses, as in /etc/hosts.
type Hosts struct {
	Zones []string // only names in these count; empty: all
	Addrs map[string][]netip.Addr
	Order []string // of the names in Addrs, for the names of an address; empty: alphabetical
	TTL   int      // seconds
	// In these zones, an unlisted name goes to the next plugin. Outside them it gets SERVFAIL, as in CoreDNS.
	Fallthrough []string
	NoReverse   bool // no answers to questions for the name of an address
	OnlyAddrs   bool // questions for types other than A, AAAA and PTR fall through, also for names that are here
}

// compiledHosts is a compiled Hosts. Its names are in wire format.
type compiledHosts struct {
	zones            directive.Zones
	addrs            map[string][]netip.Addr
	wildcards        map[string][]netip.Addr // addresses of all names directly below a name
	namesByReverse   map[string][]string     // of an address, by its reverse name
	ttl              uint32
	fallthroughZones directive.Zones
	onlyAddrs        bool
}

// HostsLists are those of a server block. The first one with a name answers.
type HostsLists []Hosts

// Compile is for directive.Plugin.
func (lists HostsLists) Compile() (directive.Handler, error) {
	return compileRules(lists, Hosts.compile, answerFromHosts)
}

// HostsEntries is the metric coredns_hosts_entries.
func (lists HostsLists) HostsEntries() (n int) {
	for _, h := range lists {
		n += len(h.Addrs)
	}
	return n
}

func (h Hosts) compile() (compiled *compiledHosts, err error) {
	compiled = &compiledHosts{
		addrs:          map[string][]netip.Addr{},
		wildcards:      map[string][]netip.Addr{},
		namesByReverse: map[string][]string{},
		ttl:            uint32(h.TTL),
		onlyAddrs:      h.OnlyAddrs,
	}
	if compiled.zones, err = directive.ParseZones(h.Zones); err != nil {
		return nil, fmt.Errorf("hosts: %w", err)
	}
	if compiled.fallthroughZones, err = directive.ParseZones(h.Fallthrough); err != nil {
		return nil, fmt.Errorf("hosts: fallthrough: %w", err)
	}

	if len(h.Order) == 0 {
		h.Order = slices.Sorted(maps.Keys(h.Addrs))
	}

	for _, name := range h.Order {
		addrs := h.Addrs[name]
		wire, ok := dns.ParseName(name)
		if !ok {
			return nil, fmt.Errorf("hosts: %q is not a domain name", name)
		}
		if !compiled.coversName([]byte(wire)) {
			continue // as with CoreDNS, also for the name of an address
		}
		if parent, ok := strings.CutPrefix(wire, "\x01*"); ok {
			compiled.wildcards[parent] = addrs
			continue
		}

		compiled.addrs[wire] = addrs
		for _, a := range addrs {
			if !h.NoReverse {
				reverse := dns.ReverseName(a)
				compiled.namesByReverse[reverse] = append(compiled.namesByReverse[reverse], mdns.Fqdn(strings.ToLower(name)))
			}
		}
	}
	return compiled, nil
}

// coversName reports whether the list is for names like this one.
func (h *compiledHosts) coversName(name []byte) bool {
	return len(h.zones) == 0 || h.zones.Contains(name)
}

// answerFromHosts answers from the first list with the name. It returns nil if the name must be looked up elsewhere.
func answerFromHosts(lists []*compiledHosts, q *directive.Query) directive.Action {
	wire := q.Name.Wire()
	reverse := q.Type == mdns.TypePTR
	covered, fallsThrough := false, reverse
	for _, h := range lists {
		if !h.coversName(wire) && !reverse {
			continue
		}
		own, wild, names := h.addrs[string(wire)], h.wildcards[string(parentName(wire))], h.namesByReverse[string(wire)]
		passed := h.onlyAddrs && q.Type != mdns.TypeA && q.Type != mdns.TypeAAAA && h.fallthroughZones.Contains(wire)
		if (reverse && names != nil) || (!reverse && !passed && (own != nil || wild != nil)) {
			return h.buildReply(q, own, wild, names)
		}
		covered = true
		fallsThrough = fallsThrough || h.fallthroughZones.Contains(wire)
	}

	if !covered || fallsThrough {
		return nil
	}
	return &directive.Reply{Rcode: mdns.RcodeServerFailure}
}

// parentName is a wire name without its first label; empty for the root.
func parentName(wire []byte) []byte { return wire[1+int(wire[0]):] }

// buildReply answers a question about a name with addresses of its own, those of a wildcard, and the names of an address. A
// wildcard counts where the name itself has no address of that family.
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
