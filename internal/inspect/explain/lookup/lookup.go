// Package lookup resolves a name the way a client would: through its hosts file, its search path and the Corefile. If
// the name has no address, it suggests what was probably meant.
package lookup

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/text/tld"
	"minato/internal/text/typo"
)

// lookup resolves the destination's name with the resolver settings of the origin.
type lookup struct {
	*cause.Cluster
	from   explain.Origin
	to     explain.Destination
	result *explain.Result

	domain             string // the cluster domain, or the extra cluster domain that the name ends in
	upstreamErr        error  // the first failure of the upstream servers
	hiddenNamespaceErr error  // set if the name may be in a namespace whose Services cannot be listed
}

// Resolve returns the address that the destination's name resolves to, or the headless Service with that name. If there
// is neither, it records the verdict in r, or returns an error.
func Resolve(c *cause.Cluster, to explain.Destination, r *explain.Result) (addr netip.Addr, headless *model.Service,
	err error) {
	l := lookup{Cluster: c, from: r.From, to: to, result: r, domain: c.Zone.Domain}
	addr, headless = l.run()
	return addr, headless, l.hiddenNamespaceErr
}

// ResolvesInCluster reports whether a client gets an address for a name from its hosts file or from the cluster's DNS
// itself.
func ResolvesInCluster(c *cause.Cluster, from explain.Origin, name string) bool {
	l := lookup{Cluster: c, from: from, result: new(explain.Result)}
	res := resolverForOrigin(c.World, from)
	addrs, _ := lookupHostsFile(c.World, from, name)
	if len(addrs) > 0 {
		return true
	}

	return res.usesClusterDNS && slices.ContainsFunc(res.candidateNames(name), func(full string) bool {
		a := l.queryClusterDNS(full)
		return !a.NeedsUpstream && len(a.Addrs) > 0
	})
}

// run resolves the name through the hosts file, and then through the DNS servers that the origin uses.
func (l *lookup) run() (addr netip.Addr, headless *model.Service) {
	record := &explain.Lookup{Name: strings.TrimSuffix(l.to.Name, ".")}
	l.result.Lookup = record
	if addrs, source := lookupHostsFile(l.World, l.from, l.to.Name); len(addrs) > 0 {
		record.Steps = []explain.LookupStep{{Name: record.Name, Answer: explain.SummarizeAddrs(addrs)}}
		record.Addrs = addrs
		record.ChosenAddr = l.PickAddr(l.from, addrs)
		record.AnsweredBy = "the hosts file (" + source + ")"
		return record.ChosenAddr, nil
	}

	res := resolverForOrigin(l.World, l.from)
	if !res.usesClusterDNS {
		return l.resolveWithoutClusterDNS(res), nil
	}

	record.Resolver = res.String()
	if l.failIfDNSDown() {
		return addr, nil
	}

	// A cluster can have extra domains. If the name is in one of them, use that domain in messages and suggestions.
	if domain := l.Zone.MatchDomain(record.Name); domain != l.domain {
		answer := l.queryClusterDNS(record.Name)
		answeredByCluster := !answer.NeedsUpstream && answer.AnsweredBy == "" && answer.RewrittenName == ""
		if l.NamespaceFromFQDN(record.Name) != "" || answeredByCluster {
			l.domain = domain
		}
	}

	return l.searchClusterDNS(res)
}

// searchClusterDNS queries the cluster's DNS for each name of the search path in turn. It returns the first address
// found, or the headless Service with that name. Otherwise it sets the verdict or l.hiddenNamespaceErr.
func (l *lookup) searchClusterDNS(res resolver) (addr netip.Addr, headless *model.Service) {
	record := l.result.Lookup
	for _, name := range res.candidateNames(l.to.Name) {
		answer := l.queryClusterDNS(name)
		var err error
		// The cluster's DNS would forward this name, so ask the upstream servers.
		if answer.NeedsUpstream {
			upstreamName := cmp.Or(answer.CNAME, answer.RewrittenName, name)
			if l.finishIfCannotQueryUpstream(upstreamName, answer) {
				return addr, nil
			}
			answer.Addrs, err = l.queryUpstream(upstreamName)
		}

		record.Steps = append(record.Steps, explain.LookupStep{Name: name, Answer: l.describeAnswer(name, answer, err)})
		record.CNAME = answer.CNAME
		record.AnsweredBy = describeDirective(answer)

		s := l.ServiceByFQDN(cmp.Or(answer.RewrittenName, name))
		if len(answer.Addrs) == 0 && l.failIfCorefileOverrides(name, answer) {
			return addr, nil
		}
		if s != nil && answer.CNAME != "" {
			l.result.Service = s.Name.String()
		}

		record.Addrs = answer.Addrs
		if len(answer.Addrs) > 0 {
			record.ChosenAddr = l.PickAddr(l.from, answer.Addrs)
			fromSearchPath := answer.CNAME == "" && answer.RewrittenName == "" && name != record.Name
			if answer.NeedsUpstream && fromSearchPath {
				l.warnIfSearchPathShadows(name)
			}
			if s != nil && s.Headless && answer.AnsweredBy == "" {
				return addr, s
			}
			return record.ChosenAddr, nil
		}

		// No address yet. Try the next search domain, unless the upstream servers were just asked for the client's original
		// name or for the target of a CNAME.
		if !answer.NeedsUpstream || (answer.CNAME == "" && name != record.Name) {
			continue
		}
		// The host of an Ingress may have no DNS record yet. Assume that it points to the Ingress proxy.
		if addr := l.ingressAddr(cmp.Or(answer.CNAME, name)); addr.IsValid() {
			return addr, nil
		}
		if answer.CNAME != "" {
			l.failExternalNameService(answer.CNAME, err)
			return addr, nil
		}
	}
	return addr, suggester{l}.explainFailure(record.Steps)
}

// warnIfSearchPathShadows warns if the search path hijacks an external name. That happens if answered, which is the
// name plus a search domain, has a different address than the name itself.
func (l *lookup) warnIfSearchPathShadows(answered string) {
	record := l.result.Lookup
	if !strings.Contains(record.Name, ".") { // a name without a dot is meant to use the search path
		return
	}

	addrs, _ := l.queryUpstream(record.Name)
	if len(addrs) == 0 || slices.Contains(addrs, record.ChosenAddr) {
		return
	}

	searchDomain := strings.TrimPrefix(answered, record.Name+".")
	finding := model.NameOutside.Findingf("the search path turns %s into %s, which has the address %s in place of %s",
		record.Name, answered, record.ChosenAddr, explain.SummarizeAddrs(addrs))
	l.result.AddDoubt(finding.Fixf(
		"remove %s from the search path of the pod or its node, set ndots to 1, or end the name with a dot", searchDomain))
}

// queryUpstream resolves a name through the upstream servers. After one failure it does not ask again, since each
// timeout may take seconds.
func (l *lookup) queryUpstream(name string) (addrs []netip.Addr, err error) {
	if l.ResolveUpstream != nil && l.upstreamErr == nil {
		addrs, l.upstreamErr = l.ResolveUpstream(name)
		if len(addrs) > 0 {
			l.noteLocalResolverUsed(name)
		}
	}
	return addrs, l.upstreamErr
}

// describeAnswer formats the answer for one name of the search path. err is the error of the upstream servers.
func (l *lookup) describeAnswer(name string, answer dns.Resolution, err error) string {
	prefix := ""
	if answer.RewrittenName != "" {
		prefix = "rewritten to " + answer.RewrittenName + ", "
		name = answer.RewrittenName
	}
	if answer.CNAME != "" {
		prefix += "alias of " + answer.CNAME + ", "
	}

	switch {
	case len(answer.Addrs) > 0 && answer.AnsweredBy != "":
		return prefix + explain.SummarizeAddrs(answer.Addrs) + ", by " + answer.AnsweredBy + " in the Corefile"
	case len(answer.Addrs) > 0:
		return prefix + explain.SummarizeAddrs(answer.Addrs)
	case answer.AnsweredBy == "forward":
		return prefix + "no address: no forward in the Corefile takes the name"
	case answer.AnsweredBy != "":
		return prefix + "no address, by " + answer.AnsweredBy + " in the Corefile"
	case answer.NeedsUpstream && err != nil:
		return prefix + "no answer from the upstream servers"
	case answer.NeedsUpstream:
		return prefix + "no address from the upstream servers"
	}

	// The cluster's DNS itself has no address for the name.
	code := "NXDOMAIN"
	if answer.Exists {
		code = "no address (NODATA)"
	}
	if l.BulkMode {
		return code
	}
	if why, ok := dns.Explain(l.Snapshot, l.Zone, name); ok && l.IsNamespaceVisible(l.NamespaceFromFQDN(name)) {
		code += ": " + why.Text
	}
	if answer.RewrittenName != "" {
		return prefix + code
	}
	return code
}

// failExternalNameService fails the lookup of an ExternalName Service whose target, cname, has no address.
func (l *lookup) failExternalNameService(cname string, err error) {
	// A target like NAME or NAME.NAMESPACE may be meant as a Service, so work out that Service's namespace.
	labels := strings.Split(cname, ".")
	namespace := l.from.Namespace
	if len(labels) == 2 {
		namespace = labels[1]
	}
	if len(labels) > 1 {
		l.noteLocalResolverUsed(cname)
	}

	switch {
	case err != nil:
		l.result.FailLookup(model.AliasBroken, "it is an alias of %s, and the upstream servers do not answer: %v", cname, err)
	case len(labels) == 1:
		l.result.FailLookup(model.AliasBroken,
			"it is an alias of %q, which is looked up as it stands: an alias has no search path, and no "+
				"external server knows a name without a dot", cname)
	default:
		l.result.FailLookup(model.AliasBroken, "it is an alias of %s, and the upstream servers know no such name", cname)
	}

	clusterService := l.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: labels[0]})
	if clusterService != nil && len(labels) <= 2 {
		l.result.Advise("if Service %s is meant, its full name is %s", clusterService.Name,
			l.ServiceFQDN(clusterService.Name))
		return
	}
	l.result.Advise("set externalName to the full name of an existing machine")
}

// resolveWithoutClusterDNS resolves the name for an origin that does not use the cluster's DNS. Only external names and
// the hosts of Ingresses resolve for it.
func (l *lookup) resolveWithoutClusterDNS(res resolver) netip.Addr {
	record := l.result.Lookup
	for _, name := range res.candidateNames(l.to.Name) {
		// Servers outside the cluster know neither single labels nor the cluster's own names.
		if !strings.Contains(name, ".") || strings.HasSuffix("."+name, "."+l.Zone.Domain) || name == model.HostDNSName {
			continue
		}
		record.Addrs, _ = l.queryUpstream(name)
		if len(record.Addrs) > 0 {
			record.Steps = []explain.LookupStep{{Name: name, Answer: explain.SummarizeAddrs(record.Addrs)}}
			record.ChosenAddr = l.PickAddr(l.from, record.Addrs)
			if name != record.Name {
				l.warnIfSearchPathShadows(name)
			}
			return record.ChosenAddr
		}
	}

	if a := l.ingressAddr(l.to.Name); a.IsValid() {
		return a
	}
	if l.skipsUpstream() && l.from.Kind != explain.FromLAN && l.isExternalName(record.Name) {
		l.finishAtExternalName(record.Name, "the client's own DNS servers")
		return netip.Addr{}
	}

	// The name does not resolve. For a URL requested from the LAN, suggest similar Ingress hosts as a last resort.
	l.failWithoutClusterDNS(res)
	if l.to.URL != nil && l.from.Kind == explain.FromLAN && len(l.result.Advice) == 0 {
		l.failUnknownHost()
	}
	if len(l.result.Advice) == 0 {
		l.result.Advise("give an address, or --from pod/NAMESPACE/NAME to ask the cluster's DNS")
	}
	return netip.Addr{}
}

// failWithoutClusterDNS fails the lookup because the origin does not use the cluster's DNS.
func (l *lookup) failWithoutClusterDNS(res resolver) {
	client := "a node"
	switch {
	case l.from.Kind == explain.FromLAN:
		client = "a machine on the LAN"
	case res.nonDefaultReason != "":
		client = "this pod (" + res.nonDefaultReason + ")"
	}

	s := IntendedService(l.World, l.to)
	if s == nil {
		l.result.FailLookup(model.NameOutside,
			"%s does not ask the cluster's DNS, and no other server knows the names of Services", client)
	} else {
		l.result.FailLookup(model.DNSUnused, "the name %s exists only in the cluster, and %s does not ask the cluster's DNS",
			l.result.Lookup.Name, client)
	}

	l.result.Advise("%s", res.clusterDNSAdvice)
	switch {
	case s != nil:
		l.result.Advise("use an address: `minato explain svc/%s/%s --from %s` goes on from there",
			s.Name.Namespace, s.Name.Name,
			l.from.FlagValue())
	// The name has the form of a Service's name, although no such Service was found.
	case strings.Contains(l.to.Name+".", ".svc."):
		l.result.Code = model.DNSUnused
	case l.skipsUpstream():
		finding := model.Unchecked.Findingf("only the client's own DNS servers know whether %s exists", l.result.Lookup.Name)
		l.result.RecordMissingFact(finding.Fixf("ask the cluster with --context"))
	}
}

// IntendedService returns the Service that the destination's name would resolve to from an ordinary pod in the query's
// namespace. For HOST.SERVICE, it returns the headless Service. It returns nil if there is none.
func IntendedService(w *explain.World, to explain.Destination) *model.Service {
	podResolver := resolver{
		searchDomains: []string{to.Namespace + ".svc." + w.Zone.Domain, "svc." + w.Zone.Domain, w.Zone.Domain},
		ndots:         defaultNdots,
	}
	for _, name := range podResolver.candidateNames(to.Name) {
		_, parent, _ := strings.Cut(name, ".")
		if s := w.ServiceByFQDN(parent); s != nil && s.Headless {
			return s
		}
		if s := w.ServiceByFQDN(name); s != nil {
			return s
		}
	}
	return nil
}

// isExternalName guesses whether a name is outside the cluster. "a.b" is external if b is a top-level domain, and
// "a.b.c" always is, unless the last label is a namespace or the name ends in .svc or the cluster domain.
func (l *lookup) isExternalName(name string) bool {
	i := strings.LastIndexByte(name, '.')
	if i < 0 || name[i:] == ".svc" || strings.HasSuffix(name, "."+l.domain) {
		return false
	}

	lastLabel := name[i+1:]
	return !l.Snapshot.HasNamespace(lastLabel) && (strings.Count(name, ".") > 1 || tld.IsKnown(lastLabel))
}

// ingressAddr returns the address of the Ingress proxy if some Ingress has a rule for host, and the zero Addr
// otherwise. It stands in for the external DNS record of host, which should point to that address.
func (l *lookup) ingressAddr(host string) netip.Addr {
	if l.to.URL == nil {
		return netip.Addr{}
	}

	to := l.to
	url := *l.to.URL
	url.Host = host
	to.URL = &url
	classes := l.Ingresses().ClassesServingHost(to)
	if len(classes) == 0 {
		return netip.Addr{}
	}

	a := l.ingressClassAddr(classes[0])
	if a.IsValid() {
		l.result.Notef("assuming that %s resolves to %s, where Ingresses are served", host, a)
	}
	return a
}

// failUnknownHost fails a request from outside the cluster to a URL whose host has no Ingress or route, and suggests
// similar hosts.
func (l *lookup) failUnknownHost() {
	plan := l.RoutePlan("")
	e := plan.Explain(l.to.Name, l.to.URL.EscapedPath(), l.to.UsesTLS())
	l.result.FailLookup(model.RouteMissing, "DNS outside the cluster answers for %s, and no Ingress has a rule for it",
		l.to.Name)
	l.result.Advice = append(l.result.Advice, e.Advice...)

	var hosts []string
	planHosts := plan.Hosts()
	for _, class := range plan.DedicatedClasses() {
		planHosts = append(planHosts, plan.ClassView(class).Hosts()...)
	}
	for _, h := range planHosts {
		if typo.IsSimilar(h.Name, l.to.Name) {
			l.result.Advise("did you mean %s://%s%s?", l.to.URL.Scheme, h.Name, l.to.URL.EscapedPath())
		}
		hosts = append(hosts, cmp.Or(h.Name, "(any)"))
	}

	hostnames, hints := l.Gateways().Hostnames(l.to.Name)
	// If the cluster has Gateway API routes, mention them in the reason too.
	if l.Snapshot.GatewayAPI.Routes.Len() > 0 {
		l.result.FailLookup(model.RouteMissing,
			"DNS outside the cluster answers for %s, and no Ingress or route has a rule for it", l.to.Name)
	}

	l.result.Advice = append(l.result.Advice, hints...)
	if len(l.result.Advice) > 0 {
		return
	}
	if len(hosts) > 0 {
		l.result.Advise("Ingresses have rules for %s", strings.Join(hosts, ", "))
	}
	if len(hostnames) > 0 {
		l.result.Advise("routes have the hostnames %s", explain.SummarizeList(hostnames))
	}
}

// ingressClassAddr returns the address that serves the Ingresses of a class. The class "" stands for all classes
// without a dedicated address. If no address is known, it returns that of a node.
func (l *lookup) ingressClassAddr(class string) netip.Addr {
	if s := l.Snapshot.Service(model.ClassService(class)); s != nil && class != "" {
		if all := slices.Concat(s.LoadBalancerAddrs, s.ClusterIPs); len(all) > 0 {
			return all[0]
		}
	}

	// Otherwise take the address from the status of any served Ingress of the class.
	for i := range l.Snapshot.Ingresses() {
		// Skip an address set with the controller's publish flags, because it may be outside the cluster.
		published := i.TakenOverConfig != nil && len(i.TakenOverConfig.Flags.PublishAddresses) > 0
		if i.Served && i.DedicatedClass == class && len(i.Addrs) > 0 && !published {
			return i.Addrs[0]
		}
	}

	if n := l.DefaultNode(); n != nil {
		return n.Addr(false)
	}
	return netip.Addr{}
}
