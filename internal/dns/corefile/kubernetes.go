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
	read:       (*reader).kubernetes,
	repetition: overriding,
	takesZones: true,
	doc: "zones and `fallthrough` apply to their own server block. [`pods`](#pods-verified), `ttl`, " +
		"`endpoint_pod_names`, `noendpoints`, `namespaces` and `ignore empty_service` apply to all blocks",
}

// clusterZones is the part of kubernetes that belongs to one server block.
type clusterZones struct {
	Zones       []string
	Primary     string // the domain of the targets of PTR records; "": the cluster domain
	Fallthrough []string
	TTL         int // seconds
}

func (r *reader) clusterZones() *clusterZones {
	return configOf(r, "kubernetes", &clusterZones{TTL: dns.DefaultTTL})
}

// Compile is for directive.Plugin.
func (c *clusterZones) Compile() (directive.Handler, error) {
	zones, err := directive.ParseZones(c.Zones)
	through, errThrough := directive.ParseZones(c.Fallthrough)
	lookup := &directive.ClusterLookup{Fallthrough: through}
	if c.Primary != "" {
		lookup.PrimaryDomain, _ = dns.ParseName(c.Primary) // it is one of the zones
	}
	return func(q *directive.Query) directive.Action {
		if zones.Contains(q.Name.Wire()) {
			return lookup
		}
		return nil
	}, cmp.Or(err, errThrough)
}

// kubernetes reads the options of the cluster zone. It does not support "labels": the DNS server does not track the
// labels of Services, so that changing them causes no work.
func (r *reader) kubernetes(l *line) error {
	zones, err := r.origins(l, l.words[1:])
	if err != nil {
		return err
	}
	if err := r.domains(l, zones); err != nil {
		return err
	}

	r.sameOptions(l)
	var forwarded []string // zones whose unknown names are not ours
	o, block := &r.c.Cluster, r.clusterZones()
	for _, s := range l.block {
		args := s.words[1:]
		switch s.words[0] {
		case "pods":
			modes := map[string]dns.PodMode{
				"disabled": dns.PodsDisabled,
				"insecure": dns.PodsInsecure,
				"verified": dns.PodsVerified,
			}

			mode, ok := modes[strings.Join(args, " ")]
			if !ok {
				return s.errorf("pods must be disabled, insecure or verified")
			}

			o.Pods = mode
			if mode == dns.PodsVerified && r.host.PodsUnavailable {
				r.warnOf(s, model.DNSProblem{
					Text:   `the DNS server does not know the pods here, so with "pods verified" no pod has a name`,
					Advice: "set dns.watchPods=true in minato's Helm values, which lets minato-dns watch all pods",
				})
			}
		case "ttl":
			if block.TTL, err = number(s, 3600); err != nil {
				return err
			}
		case "endpoint_pod_names":
			o.EndpointPodNames = true
		case "noendpoints":
			o.NoEndpoints = true
		case "namespaces":
			o.Namespaces = append(o.Namespaces, args...)
		case "ignore":
			if len(args) != 1 || args[0] != "empty_service" {
				return s.errorf("ignore must be followed by empty_service")
			}
			o.IgnoreEmptyService = true
		case "fallthrough":
			through, err := s.fallthroughZones()
			if err != nil {
				return err
			}
			forwarded = append(forwarded, through...)
		case "upstream", "resyncperiod": // CoreDNS ignored these two before it removed them
			r.note(s, "option %q of kubernetes is obsolete: minato ignores it, but CoreDNS refuses it", s.words[0])
		case "startup_timeout", "apiserver_qps", "apiserver_burst", "apiserver_max_inflight":
		default:
			r.warn(s, "option %q of kubernetes is not supported, so it has no effect", s.words[0])
		}
	}

	block.Zones, block.Fallthrough = append(block.Zones, zones...), append(block.Fallthrough, forwarded...)
	if len(o.ReverseZones) > maxZones {
		return l.errorf("the kubernetes directives have more than %d reverse zones", maxZones)
	}

	for _, z := range zones {
		if isReverse(z) && !slices.ContainsFunc(forwarded, func(f string) bool { return within(z, f) }) {
			if wire, _ := dns.ParseName(z); !slices.Contains(o.ReverseZones, wire) {
				o.ReverseZones = append(o.ReverseZones, wire)
			}
		}
	}
	return nil
}

// maxDomains limits the further domains, because a query for a name outside the cluster is compared with each.
const maxDomains = 256

// domains records the forward zones of a kubernetes directive. PTR records point into the first one.
func (r *reader) domains(l *line, zones []string) error {
	o, block := &r.c.Cluster, r.clusterZones()
	for _, z := range zones {
		if isReverse(z) {
			continue
		} else if z == "." || z == "arpa" {
			r.warn(l, "kubernetes: the zone %q cannot be a domain of the cluster; name one such as %s", z, r.host.Domain)
			continue
		}
		block.Primary = cmp.Or(block.Primary, z)
		if wire, _ := dns.ParseName(z); z != r.host.Domain && !slices.Contains(o.ExtraDomains, wire) {
			o.ExtraDomains = append(o.ExtraDomains, wire)
			if len(o.ExtraDomains) > maxDomains {
				return l.errorf("the kubernetes directives have more than %d further domains", maxDomains)
			}
		}
	}
	return nil
}

func isReverse(zone string) bool { return within(zone, "in-addr.arpa") || within(zone, "ip6.arpa") }

// within reports whether a name is a zone's apex or below it.
func within(name, zone string) bool { return mdns.IsSubDomain(mdns.Fqdn(zone), mdns.Fqdn(name)) }

// hasCluster reports whether a server block has a kubernetes directive for the cluster domain.
func (r *reader) hasCluster(b serverBlock) bool {
	hasDomain := func(zone string) bool { return within(r.host.Domain, zone) }
	return slices.ContainsFunc(b.zones, hasDomain) && slices.ContainsFunc(b.block, func(l *line) bool {
		zones, _ := l.zones(l.words[1:]) // an error is reported when the directive is read
		if len(l.words) == 1 {
			zones = b.zones
		}
		return l.words[0] == "kubernetes" && (slices.Contains(zones, r.host.Domain) || slices.Contains(zones, ".")) &&
			caddytree.FirstEnvVar(l.words...) == ""
	})
}

// sharedOptions decide which names exist.
var sharedOptions = []string{"pods", "endpoint_pod_names", "noendpoints", "namespaces", "ignore"}

// sameOptions warns if a kubernetes directive has other options than an earlier one, because there is only one table
// of names.
func (r *reader) sameOptions(l *line) {
	var options []string
	for _, s := range l.block {
		if slices.Contains(sharedOptions, s.words[0]) {
			options = append(options, strings.Join(s.words, " "))
		}
	}

	slices.Sort(options)
	text := strings.Join(options, "; ")
	if r.kubeOption == nil {
		r.kubeOption = &text
	} else if text != *r.kubeOption {
		r.warnOf(l, model.DNSProblem{
			Text:   "an earlier kubernetes has other options: minato combines them, and uses them in all server blocks",
			Advice: "give both the same options; that one has {" + *r.kubeOption + "}, and this one {" + text + "}",
		})
	}
}

// shareTTL gives the cluster's names the lowest TTL that a server block has for them. They are never cached, but
// clients get the TTL that CoreDNS's cache would give them.
func (r *reader) shareTTL(at *line) {
	if !r.once["kubernetes"] {
		return
	}

	block := r.clusterZones()
	cache := r.caching()
	zones := slices.DeleteFunc(slices.Clone(block.Zones), isReverse)
	if len(zones) == 0 {
		zones = block.Zones
	}

	var ttls []int
	for _, zone := range zones {
		if zone == "." {
			zone = r.host.Domain
		}
		ttl := time.Duration(block.TTL) * time.Second
		if cache.Covers(zone + ".") {
			ttl = cache.Success.Clamp(ttl)
		}
		ttls = append(ttls, int(ttl/time.Second))
	}

	lowest := slices.Min(ttls)
	if lowest != slices.Max(ttls) {
		r.note(at, "ttl and cache give the zones of kubernetes different TTLs, but minato uses the lowest for all of them")
	}

	if r.clusterTTL != nil && *r.clusterTTL != lowest {
		lowest = min(lowest, *r.clusterTTL)
		r.warnOf(at, model.DNSProblem{
			Code: clusterTTLShared,
			Text: "an earlier kubernetes has another TTL: minato uses the lowest in all server blocks",
		})
	}

	r.clusterTTL = &lowest
	r.c.Cluster.TTL = cmp.Or(lowest, -1)
}

// completeServers decides who answers the cluster's names on a port. As with CoreDNS, only blocks with a kubernetes
// directive do. If the Corefile has none, clients get these names anyway, except from a block below the cluster domain.
func (r *reader) completeServers(blocks []serverBlock, forClients bool) {
	servers := &r.c.Server.Servers
	if _, ok := r.servers["."]; !ok {
		*servers = append(*servers, directive.BlockSettings{Zone: ".", Empty: true})
	}
	if r.namesCluster || !forClients {
		return
	}

	r.note(blocks[0].line, "no kubernetes directive has %s: minato answers the cluster's names anyway, "+
		"but CoreDNS does not", r.host.Domain)
	for _, s := range *servers {
		if s.Zone == r.host.Domain || !within(s.Zone, r.host.Domain) {
			r.zone = s.Zone
			block := r.clusterZones()
			block.Zones = append(block.Zones, r.host.Domain, "in-addr.arpa", "ip6.arpa")
		}
	}
}
