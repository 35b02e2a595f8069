package corefile

import (
	"cmp"
	"slices"
	"strings"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/model"
	"minato/internal/text/caddytree"
)

var kubernetesPlugin = plugin{
	name:       "kubernetes",
	parse:      (*parser).parseKubernetes,
	onRepeat:   repeatOverrides,
	takesZones: true,
	doc: "zones and `fallthrough` apply to their own server block. [`pods`](#pods-verified), `ttl`, " +
		"`endpoint_pod_names`, `noendpoints`, `namespaces` and `ignore empty_service` apply to all blocks",
}

// clusterZones holds the settings of the kubernetes plugin that are specific to one server block.
type clusterZones struct {
	Zones       []string
	Primary     string // domain of the names in PTR answers; empty means the cluster domain
	Fallthrough []string
	TTL         int // seconds
}

func (p *parser) currentClusterZones() *clusterZones {
	return findOrAddPlugin(p, "kubernetes", &clusterZones{TTL: dns.DefaultTTL})
}

// Compile implements directive.Plugin.
func (c *clusterZones) Compile() (directive.Handler, error) {
	zones, err := directive.ParseZones(c.Zones)
	fallthroughZones, fallthroughErr := directive.ParseZones(c.Fallthrough)
	lookup := &directive.ClusterLookup{Fallthrough: fallthroughZones}
	if c.Primary != "" {
		lookup.PrimaryDomain, _ = dns.ParseName(c.Primary) // cannot fail, because Primary is one of the parsed zones
	}

	handler := func(q *directive.Query) directive.Action {
		if zones.Contains(q.Name.Wire()) {
			return lookup
		}
		return nil
	}
	return handler, cmp.Or(err, fallthroughErr)
}

// parseKubernetes parses a kubernetes directive. The option "labels" is not supported: the DNS server does not track
// the labels of Services, so that label changes cause no work.
func (p *parser) parseKubernetes(l *line) error {
	zones, err := p.directiveZones(l, l.words[1:])
	if err != nil {
		return err
	}
	if err := p.recordClusterDomains(l, zones); err != nil {
		return err
	}

	p.warnIfOptionsDiffer(l)

	// Options stored in cluster apply to all server blocks. Options stored in block apply only to the current one.
	var fallthroughZones []string
	cluster := &p.config.Cluster
	block := p.currentClusterZones()
	for _, option := range l.block {
		args := option.words[1:]
		switch option.words[0] {
		case "pods":
			if err := p.parsePodsOption(option); err != nil {
				return err
			}
		case "ttl":
			if block.TTL, err = parseNumberArg(option, 3600); err != nil {
				return err
			}
		case "endpoint_pod_names":
			cluster.EndpointPodNames = true
		case "noendpoints":
			cluster.NoEndpoints = true
		case "namespaces":
			cluster.Namespaces = append(cluster.Namespaces, args...)
		case "ignore":
			if len(args) != 1 || args[0] != "empty_service" {
				return option.errorf("ignore must be followed by empty_service")
			}
			cluster.IgnoreEmptyService = true
		case "fallthrough":
			optionZones, err := option.fallthroughZones()
			if err != nil {
				return err
			}
			fallthroughZones = append(fallthroughZones, optionZones...)
		case "upstream", "resyncperiod": // CoreDNS ignored these two before it removed them
			p.noteDifference(option, "option %q of kubernetes is obsolete: minato ignores it, but CoreDNS refuses it",
				option.words[0])
		case "startup_timeout", "apiserver_qps", "apiserver_burst", "apiserver_max_inflight": // accepted and ignored
		default:
			p.warn(option, "option %q of kubernetes is not supported, so it has no effect", option.words[0])
		}
	}

	block.Zones = append(block.Zones, zones...)
	block.Fallthrough = append(block.Fallthrough, fallthroughZones...)
	if len(cluster.ReverseZones) > maxZones {
		return l.errorf("the kubernetes directives have more than %d reverse zones", maxZones)
	}

	p.recordReverseZones(zones, fallthroughZones)
	return nil
}

// parsePodsOption parses "pods disabled|insecure|verified".
func (p *parser) parsePodsOption(option *line) error {
	modes := map[string]dns.PodMode{
		"disabled": dns.PodsDisabled,
		"insecure": dns.PodsInsecure,
		"verified": dns.PodsVerified,
	}
	mode, ok := modes[strings.Join(option.words[1:], " ")]
	if !ok {
		return option.errorf("pods must be disabled, insecure or verified")
	}

	p.config.Cluster.Pods = mode
	if mode == dns.PodsVerified && p.env.PodsUnavailable {
		p.warnProblem(option, model.DNSProblem{
			Text:   `the DNS server does not know the pods here, so with "pods verified" no pod has a name`,
			Advice: "set dns.watchPods=true in minato's Helm values, which lets minato-dns watch all pods",
		})
	}
	return nil
}

// recordReverseZones makes the cluster authoritative for the reverse zones of a kubernetes directive. It skips zones
// that the directive's fallthrough option covers.
func (p *parser) recordReverseZones(zones, fallthroughZones []string) {
	cluster := &p.config.Cluster
	for _, zone := range zones {
		containsZone := func(parent string) bool { return isInZone(zone, parent) }
		if !isReverseZone(zone) || slices.ContainsFunc(fallthroughZones, containsZone) {
			continue
		}

		wire, _ := dns.ParseName(zone)
		if !slices.Contains(cluster.ReverseZones, wire) {
			cluster.ReverseZones = append(cluster.ReverseZones, wire)
		}
	}
}

// maxExtraDomains limits the number of additional cluster domains, because every query for an external name is compared
// with each of them.
const maxExtraDomains = 256

// recordClusterDomains records the domains of a kubernetes directive, ignoring reverse zones. Any domain other than the
// cluster domain is added to Options.ExtraDomains. PTR answers use the first domain in the list.
func (p *parser) recordClusterDomains(l *line, zones []string) error {
	cluster := &p.config.Cluster
	block := p.currentClusterZones()
	for _, zone := range zones {
		if isReverseZone(zone) {
			continue
		}
		if zone == "." || zone == "arpa" {
			p.warn(l, "kubernetes: the zone %q cannot be a domain of the cluster; name one such as %s", zone, p.env.Domain)
			continue
		}

		block.Primary = cmp.Or(block.Primary, zone)
		wire, _ := dns.ParseName(zone)
		if zone != p.env.Domain && !slices.Contains(cluster.ExtraDomains, wire) {
			cluster.ExtraDomains = append(cluster.ExtraDomains, wire)
			if len(cluster.ExtraDomains) > maxExtraDomains {
				return l.errorf("the kubernetes directives have more than %d further domains", maxExtraDomains)
			}
		}
	}
	return nil
}

func isReverseZone(zone string) bool {
	return isInZone(zone, "in-addr.arpa") || isInZone(zone, "ip6.arpa")
}

// isInZone reports whether a name is a zone's apex or below it.
func isInZone(name, zone string) bool { return mdns.IsSubDomain(mdns.Fqdn(zone), mdns.Fqdn(name)) }

// servesClusterDomain reports whether a server block has a kubernetes directive for the cluster domain.
func (p *parser) servesClusterDomain(b serverBlock) bool {
	hasDomain := func(zone string) bool { return isInZone(p.env.Domain, zone) }
	if !slices.ContainsFunc(b.zones, hasDomain) {
		return false
	}

	return slices.ContainsFunc(b.block, func(l *line) bool {
		zones, _ := l.parseZones(l.words[1:]) // an error is reported when the directive is parsed
		if len(l.words) == 1 {                // a directive without zones has those of its server block
			zones = b.zones
		}
		coversDomain := slices.Contains(zones, p.env.Domain) || slices.Contains(zones, ".")
		return l.words[0] == "kubernetes" && coversDomain && caddytree.FirstEnvVar(l.words...) == ""
	})
}

// globalKubernetesOptions are the kubernetes options that decide which names exist. They apply to all server blocks.
var globalKubernetesOptions = []string{"pods", "endpoint_pod_names", "noendpoints", "namespaces", "ignore"}

// warnIfOptionsDiffer warns if the globalKubernetesOptions of a kubernetes directive differ from those of the first
// one. All server blocks share one name table, so minato cannot keep the options apart.
func (p *parser) warnIfOptionsDiffer(l *line) {
	var options []string
	for _, s := range l.block {
		if slices.Contains(globalKubernetesOptions, s.words[0]) {
			options = append(options, strings.Join(s.words, " "))
		}
	}

	slices.Sort(options)
	text := strings.Join(options, "; ")
	if p.firstKubernetesOptions == nil {
		p.firstKubernetesOptions = &text
	} else if text != *p.firstKubernetesOptions {
		p.warnProblem(l, model.DNSProblem{
			Text:   "an earlier kubernetes has other options: minato combines them, and uses them in all server blocks",
			Advice: "give both the same options; that one has {" + *p.firstKubernetesOptions + "}, and this one {" + text + "}",
		})
	}
}

// updateClusterTTL computes the TTL of cluster names in the current server block. All blocks share one TTL, so the
// lowest one wins.
//
// minato never caches cluster names. It still applies the cache directive's TTL limits, so that clients get the same
// TTL as from CoreDNS.
func (p *parser) updateClusterTTL(blockLine *line) {
	if !p.seenDirectives["kubernetes"] {
		return
	}

	block := p.currentClusterZones()
	cache := p.currentCache()
	// Compute the TTL from the directive's domains. Use its reverse zones only if it has no domain.
	zones := slices.DeleteFunc(slices.Clone(block.Zones), isReverseZone)
	if len(zones) == 0 {
		zones = block.Zones
	}

	var zoneTTLs []int
	for _, zone := range zones {
		if zone == "." {
			zone = p.env.Domain
		}
		ttl := time.Duration(block.TTL) * time.Second
		if cache.Covers(zone + ".") {
			ttl = cache.Success.Clamp(ttl)
		}
		zoneTTLs = append(zoneTTLs, int(ttl/time.Second))
	}

	lowest := slices.Min(zoneTTLs)
	if lowest != slices.Max(zoneTTLs) {
		p.noteDifference(blockLine,
			"ttl and cache give the zones of kubernetes different TTLs, but minato uses the lowest for all of them")
	}

	// All server blocks share one name table, and therefore one TTL.
	if p.clusterTTL != nil && *p.clusterTTL != lowest {
		lowest = min(lowest, *p.clusterTTL)
		p.warnProblem(blockLine, model.DNSProblem{
			Code: codeClusterTTLShared,
			Text: "an earlier kubernetes has another TTL: minato uses the lowest in all server blocks",
		})
	}

	p.clusterTTL = &lowest
	p.config.Cluster.TTL = cmp.Or(lowest, -1) // a TTL of 0 is stored as -1, because 0 selects the default
}

// addImplicitSettings adds what the Corefile leaves out, after all server blocks of a port are parsed. It adds an empty
// block for the root zone if there is none.
//
// As in CoreDNS, only blocks with a kubernetes directive answer for cluster names. If the Corefile has no such
// directive for the cluster domain, one is added to each block on the port that clients query. Blocks for a subdomain
// of the cluster domain are skipped.
func (p *parser) addImplicitSettings(blocks []serverBlock, isClientPort bool) {
	servers := &p.config.Server.ServerBlocks
	if _, ok := p.blockIndexByZone["."]; !ok {
		*servers = append(*servers, directive.BlockSettings{Zone: ".", Empty: true})
	}
	if p.hasClusterDomain || !isClientPort {
		return
	}

	p.noteDifference(blocks[0].line, "no kubernetes directive has %s: minato answers the cluster's names anyway, "+
		"but CoreDNS does not", p.env.Domain)
	for _, s := range *servers {
		if s.Zone == p.env.Domain || !isInZone(s.Zone, p.env.Domain) {
			p.currentZone = s.Zone // currentClusterZones reads p.currentZone
			block := p.currentClusterZones()
			block.Zones = append(block.Zones, p.env.Domain, "in-addr.arpa", "ip6.arpa")
		}
	}
}
