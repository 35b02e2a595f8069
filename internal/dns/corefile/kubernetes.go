package corefile

import (
	"cmp"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/text/caddytree"
)

// kubernetes reads the options of the cluster zone.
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
	o := &r.c.Cluster
	for _, s := range l.block {
		args := s.words[1:]
		switch s.words[0] {
		case "pods":
			modes := map[string]dns.PodMode{"disabled": dns.PodsDisabled, "insecure": dns.PodsInsecure,
				"verified": dns.PodsVerified}
			mode, ok := modes[strings.Join(args, " ")]
			if !ok {
				return s.errorf("pods must be disabled, insecure or verified")
			}
			if o.Pods = mode; mode == dns.PodsVerified && r.host.NoPods {
				r.warn(s, "the DNS server does not know the pods here, so with \"pods verified\" no pod has a name")
			}
		case "ttl":
			n, err := number(s, 3600)
			if err != nil {
				return err
			}
			if o.TTL = n; n == 0 {
				o.TTL = -1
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
	server := r.current()
	server.Cluster, server.Fallthrough = append(server.Cluster, zones...), append(server.Fallthrough, forwarded...)
	if len(o.Reverse) > maxZones {
		return l.errorf("the kubernetes directives have more than %d reverse zones", maxZones)
	}
	for _, z := range zones {
		if isReverse(z) && !slices.ContainsFunc(forwarded, func(f string) bool { return within(z, f) }) {
			if wire, _ := dns.ParseName(z); !slices.Contains(o.Reverse, wire) {
				o.Reverse = append(o.Reverse, wire)
			}
		}
	}
	return nil
}

// maxDomains limits the further domains, because a query for a name outside the cluster is compared with each.
const maxDomains = 256

// domains records the forward zones of a kubernetes directive. PTR records point into the first one.
func (r *reader) domains(l *line, zones []string) error {
	o, server := &r.c.Cluster, r.current()
	for _, z := range zones {
		if isReverse(z) {
			continue
		} else if z == "." || z == "arpa" {
			r.warn(l, "kubernetes: the zone %q cannot be a domain of the cluster; name one such as %s", z, r.host.Domain)
			continue
		}
		server.Primary = cmp.Or(server.Primary, z)
		if wire, _ := dns.ParseName(z); z != r.host.Domain && !slices.Contains(o.Domains, wire) {
			if o.Domains = append(o.Domains, wire); len(o.Domains) > maxDomains {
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
			caddytree.Variable(l.words...) == ""
	})
}

// sameOptions warns if a kubernetes directive has other options than an earlier one, because there is only one table
// of names.
func (r *reader) sameOptions(l *line) {
	var options []string
	for _, s := range l.block {
		if s.words[0] != "fallthrough" {
			options = append(options, strings.Join(s.words, " "))
		}
	}
	slices.Sort(options)
	if text := strings.Join(options, "\n"); r.kubeOption == nil {
		r.kubeOption = &text
	} else if text != *r.kubeOption {
		r.warn(l, "an earlier kubernetes has other options: minato combines them, and uses them in all server blocks")
	}
}

// completeServers decides who answers the cluster's names on a port. As with CoreDNS, only blocks with a kubernetes
// directive do. If the Corefile has none, clients get these names anyway, except from a block below the cluster domain.
func (r *reader) completeServers(blocks []serverBlock, forClients bool) {
	servers := &r.c.Server.Servers
	if _, ok := r.servers["."]; !ok {
		*servers = append(*servers, directive.Server{Zone: ".", Empty: true})
	}
	if r.namesCluster || !forClients {
		return
	}
	r.note(blocks[0].line, "no kubernetes directive has %s: minato answers the cluster's names anyway, "+
		"but CoreDNS does not", r.host.Domain)
	for i, s := range *servers {
		if s.Zone == r.host.Domain || !within(s.Zone, r.host.Domain) {
			(*servers)[i].Cluster = append(s.Cluster, r.host.Domain, "in-addr.arpa", "ip6.arpa")
		}
	}
}
