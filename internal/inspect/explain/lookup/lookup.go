// Package lookup resolves a name as a client does: by its hosts file, its search path and the Corefile. For a name
// without an address, it says what was probably meant.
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
	"minato/internal/text/typo"
)

// lookup resolves the destination's name with the resolver settings of the origin.
type lookup struct {
	*cause.Cluster
	from explain.Origin
	to   explain.Destination
	r    *explain.Result

	domain      string // the cluster domain, or the further one in which the cluster answers for the name
	unanswering error  // why the upstream servers do not answer
	hidden      error  // the name may lead to a namespace whose Services are not known
}

// Resolve returns the address to which the name of a destination leads, or the headless Service that has the name. If
// it returns neither, it has ended the explanation.
func Resolve(c *cause.Cluster, to explain.Destination, r *explain.Result) (addr netip.Addr, headless *model.Service,
	err error) {
	l := lookup{Cluster: c, from: r.From, to: to, r: r, domain: c.Zone.Domain}
	addr, headless = l.run()
	return addr, headless, l.hidden
}

// ResolvesInCluster reports whether a client gets an address for a name from its hosts file or from the cluster's DNS
// itself.
func ResolvesInCluster(c *cause.Cluster, from explain.Origin, name string) bool {
	l := lookup{Cluster: c, from: from, r: new(explain.Result)}
	res := resolverOf(c.World, from)
	addrs, _ := hosts(c.World, from, name)
	return len(addrs) > 0 || (res.cluster && slices.ContainsFunc(res.searched(name), func(full string) bool {
		a := l.query(full)
		return !a.NeedsUpstream && len(a.Addrs) > 0
	}))
}

func (l *lookup) run() (addr netip.Addr, headless *model.Service) {
	found := &explain.Lookup{Name: strings.TrimSuffix(l.to.Name, ".")}
	l.r.Lookup = found
	if addrs, why := hosts(l.World, l.from, l.to.Name); len(addrs) > 0 {
		found.Steps, found.Addrs, found.Chosen = []explain.LookupStep{{
			Name:   found.Name,
			Answer: explain.SummarizeAddrs(addrs),
		}}, addrs,
			l.PickAddr(l.from, addrs)
		found.AnsweredBy = "the hosts file (" + why + ")"
		return found.Chosen, nil
	}

	res := resolverOf(l.World, l.from)
	if !res.cluster {
		return l.elsewhere(res), nil
	}

	found.Resolver = res.String()
	if l.noServer() {
		return addr, nil
	}

	if domain := l.Zone.MatchDomain(found.Name); domain != l.domain {
		if a := l.query(found.Name); l.NamespaceFromFQDN(found.Name) != "" ||
			(!a.NeedsUpstream && a.AnsweredBy == "" && a.RewrittenName == "") {
			l.domain = domain
		}
	}

	for _, name := range res.searched(l.to.Name) {
		a := l.query(name)
		var err error
		if a.NeedsUpstream && l.cannotAsk(cmp.Or(a.CNAME, a.RewrittenName, name), a) {
			return addr, nil
		} else if a.NeedsUpstream {
			a.Addrs, err = l.ask(cmp.Or(a.CNAME, a.RewrittenName, name))
		}

		found.Steps = append(found.Steps, explain.LookupStep{Name: name, Answer: l.answer(name, a, err)})
		found.CNAME, found.AnsweredBy = a.CNAME, directiveOf(a)
		s := l.ServiceByFQDN(cmp.Or(a.RewrittenName, name))
		if len(a.Addrs) == 0 && l.stoppedByCorefile(name, a) {
			return addr, nil
		}
		if s != nil && a.CNAME != "" {
			l.r.Service = s.Name.String()
		}

		found.Addrs = a.Addrs
		if len(a.Addrs) > 0 {
			found.Chosen = l.PickAddr(l.from, a.Addrs)
			if a.NeedsUpstream && a.CNAME == "" && a.RewrittenName == "" && name != found.Name {
				l.doubtSearchPath(name)
			}
			if s != nil && s.Headless && a.AnsweredBy == "" {
				return addr, s
			}
			return found.Chosen, nil
		}

		if !a.NeedsUpstream || (a.CNAME == "" && name != found.Name) {
			continue
		}
		if addr := l.ingressAddr(cmp.Or(a.CNAME, name)); addr.IsValid() {
			return addr, nil
		}
		if a.CNAME != "" {
			l.alias(a.CNAME, err)
			return addr, nil
		}
	}
	return addr, mistake{l}.explain(found.Steps)
}

// doubtSearchPath says so if a domain of the search path has answered for a name that exists by itself.
func (l *lookup) doubtSearchPath(answered string) {
	found := l.r.Lookup
	if !strings.Contains(found.Name, ".") { // such names are what the search path is for
		return
	}
	if own, _ := l.ask(found.Name); len(own) > 0 && !slices.Contains(own, found.Chosen) {
		l.r.AddDoubt(model.NameOutside.Findingf("the search path turns %s into %s, which has the address %s in place of %s",
			found.Name,
			answered, found.Chosen, explain.SummarizeAddrs(own)).Fixf("remove %s from the search path of the pod or its node, "+
			"set ndots to 1, or end the name with a dot", strings.TrimPrefix(answered, found.Name+".")))
	}
}

// ask resolves a name through the upstream servers. After one failure it does not ask again, since each timeout may
// take seconds.
func (l *lookup) ask(name string) (addrs []netip.Addr, err error) {
	if l.ResolveUpstream != nil && l.unanswering == nil {
		addrs, l.unanswering = l.ResolveUpstream(name)
		if len(addrs) > 0 {
			l.askedHere(name)
		}
	}
	return addrs, l.unanswering
}

// answer describes the answer for a name.
func (l *lookup) answer(name string, a dns.Resolution, err error) string {
	alias := ""
	if a.RewrittenName != "" {
		alias = "rewritten to " + a.RewrittenName + ", "
		name = a.RewrittenName
	}
	if a.CNAME != "" {
		alias += "alias of " + a.CNAME + ", "
	}

	switch {
	case len(a.Addrs) > 0 && a.AnsweredBy != "":
		return alias + explain.SummarizeAddrs(a.Addrs) + ", by " + a.AnsweredBy + " in the Corefile"
	case len(a.Addrs) > 0:
		return alias + explain.SummarizeAddrs(a.Addrs)
	case a.AnsweredBy == "forward":
		return alias + "no address: no forward in the Corefile takes the name"
	case a.AnsweredBy != "":
		return alias + "no address, by " + a.AnsweredBy + " in the Corefile"
	case a.NeedsUpstream && err != nil:
		return alias + "no answer from the upstream servers"
	case a.NeedsUpstream:
		return alias + "no address from the upstream servers"
	}

	code := "NXDOMAIN"
	if a.Exists {
		code = "no address (NODATA)"
	}
	if l.Brief {
		return code
	}
	if why, ok := dns.Explain(l.Snapshot, l.Zone, name); ok && l.IsNamespaceVisible(l.NamespaceFromFQDN(name)) {
		code += ": " + why.Text
	}
	if a.RewrittenName != "" {
		return alias + code
	}
	return code
}

// alias ends at an ExternalName that points out of the cluster and has no address there.
func (l *lookup) alias(cname string, err error) {
	labels := strings.Split(cname, ".")
	namespace := l.from.Namespace
	if len(labels) == 2 {
		namespace = labels[1]
	}
	if len(labels) > 1 {
		l.askedHere(cname)
	}

	switch {
	case err != nil:
		l.r.FailLookup(model.AliasBroken, "it is an alias of %s, and the upstream servers do not answer: %v", cname, err)
	case len(labels) == 1:
		l.r.FailLookup(model.AliasBroken,
			"it is an alias of %q, which is looked up as it stands: an alias has no search path, and no "+
				"external server knows a name without a dot", cname)
	default:
		l.r.FailLookup(model.AliasBroken, "it is an alias of %s, and the upstream servers know no such name", cname)
	}

	if inside := l.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: labels[0]}); inside != nil &&
		len(labels) <= 2 {
		l.r.Advise("if Service %s is meant, its full name is %s", inside.Name, l.ServiceFQDN(inside.Name))
		return
	}
	l.r.Advise("set externalName to the full name of an existing machine")
}

// elsewhere resolves a name for an origin that does not use the cluster's DNS. Only names outside the cluster and hosts
// of Ingresses resolve there.
func (l *lookup) elsewhere(res resolver) netip.Addr {
	found := l.r.Lookup
	for _, name := range res.searched(l.to.Name) {
		if !strings.Contains(name, ".") || strings.HasSuffix("."+name, "."+l.Zone.Domain) || name == model.HostDNSName {
			continue
		}
		found.Addrs, _ = l.ask(name)
		if len(found.Addrs) > 0 {
			found.Steps = []explain.LookupStep{{Name: name, Answer: explain.SummarizeAddrs(found.Addrs)}}
			found.Chosen = l.PickAddr(l.from, found.Addrs)
			if name != found.Name {
				l.doubtSearchPath(name)
			}
			return found.Chosen
		}
	}

	if a := l.ingressAddr(l.to.Name); a.IsValid() {
		return a
	}
	if l.asksNobody() && l.from.Kind != explain.FromLAN && l.isOutside(found.Name) {
		l.leave(found.Name, "the client's own DNS servers")
		return netip.Addr{}
	}

	l.notOurs(res)
	if l.to.URL != nil && l.from.Kind == explain.FromLAN && len(l.r.Advice) == 0 {
		l.noHost()
	}
	if len(l.r.Advice) == 0 {
		l.r.Advise("give an address, or --from pod/NAMESPACE/NAME to ask the cluster's DNS")
	}
	return netip.Addr{}
}

// notOurs ends with the explanation that the origin does not use the cluster's DNS.
func (l *lookup) notOurs(res resolver) {
	who := "a node"
	switch {
	case l.from.Kind == explain.FromLAN:
		who = "a machine on the LAN"
	case res.why != "":
		who = "this pod (" + res.why + ")"
	}

	s := IntendedService(l.World, l.to)
	if s == nil {
		l.r.FailLookup(model.NameOutside,
			"%s does not ask the cluster's DNS, and no other server knows the names of Services",
			who)
	} else {
		l.r.FailLookup(model.DNSUnused, "the name %s exists only in the cluster, and %s does not ask the cluster's DNS",
			l.r.Lookup.Name, who)
	}

	l.r.Advise("%s", res.advice)
	switch {
	case s != nil:
		l.r.Advise("use an address: `minato explain svc/%s/%s --from %s` goes on from there", s.Name.Namespace, s.Name.Name,
			l.from.FlagValue())
	case strings.Contains(l.to.Name+".", ".svc."):
		l.r.Code = model.DNSUnused
	case l.asksNobody():
		l.r.RecordUnknown(model.Unchecked.Findingf("only the client's own DNS servers know whether %s exists",
			l.r.Lookup.Name).
			Fixf("ask the cluster with --context"))
	}
}

// IntendedService returns the Service that a name stands for in an ordinary pod of the question's namespace, or that it
// lies below; nil if there is none.
func IntendedService(w *explain.World, to explain.Destination) *model.Service {
	usual := resolver{
		search: []string{to.Namespace + ".svc." + w.Zone.Domain, "svc." + w.Zone.Domain, w.Zone.Domain},
		ndots:  defaultNdots,
	}
	for _, name := range usual.searched(to.Name) {
		_, parent, _ := strings.Cut(name, ".")
		if s := w.ServiceByFQDN(parent); s != nil && s.Headless {
			return s
		} else if s := w.ServiceByFQDN(name); s != nil {
			return s
		}
	}
	return nil
}

// isOutside reports whether a name looks like one outside the cluster: its last label names no namespace, and is a
// top-level domain if there is only one more.
func (l *lookup) isOutside(name string) bool {
	i := strings.LastIndexByte(name, '.')
	return i >= 0 && name[i:] != ".svc" && !strings.HasSuffix(name, "."+l.domain) &&
		!l.Snapshot.HasNamespace(name[i+1:]) && (strings.Count(name, ".") > 1 || explain.IsTopLevelDomain(name[i+1:]))
}

// ingressAddr returns the address of the Ingresses if one of them has a rule for the URL's host, and an invalid address
// otherwise. In reality, DNS outside the cluster resolves the host; it should point to this address.
func (l *lookup) ingressAddr(host string) netip.Addr {
	if l.to.URL == nil {
		return netip.Addr{}
	}

	to := l.to
	url := *l.to.URL
	url.Host, to.URL = host, &url
	classes := l.Ingresses().ClassesServingHost(to)
	if len(classes) == 0 {
		return netip.Addr{}
	}

	a := l.frontAddr(classes[0])
	if a.IsValid() {
		l.r.Notef("assuming that %s resolves to %s, where Ingresses are served", host, a)
	}
	return a
}

// noHost ends a request from outside to a URL whose host has no Ingress.
func (l *lookup) noHost() {
	plan := l.RoutePlan("")
	e := plan.Explain(l.to.Name, l.to.URL.EscapedPath(), l.to.UsesTLS())
	l.r.FailLookup(model.RouteMissing, "DNS outside the cluster answers for %s, and no Ingress has a rule for it",
		l.to.Name)
	l.r.Advice = append(l.r.Advice, e.Advice...)
	var hosts []string
	all := plan.Hosts()
	for _, class := range plan.DedicatedClasses() {
		all = append(all, plan.ClassView(class).Hosts()...)
	}

	for _, h := range all {
		if typo.IsSimilar(h.Name, l.to.Name) {
			l.r.Advise("did you mean %s://%s%s?", l.to.URL.Scheme, h.Name, l.to.URL.EscapedPath())
		}
		hosts = append(hosts, cmp.Or(h.Name, "(any)"))
	}

	hostnames, hints := l.Gateways().Hostnames(l.to.Name)
	if l.Snapshot.GatewayAPI.Routes.Len() > 0 {
		l.r.FailLookup(model.RouteMissing,
			"DNS outside the cluster answers for %s, and no Ingress or route has a rule for it",
			l.to.Name)
	}

	l.r.Advice = append(l.r.Advice, hints...)
	if len(l.r.Advice) > 0 {
		return
	}
	if len(hosts) > 0 {
		l.r.Advise("Ingresses have rules for %s", strings.Join(hosts, ", "))
	}
	if len(hostnames) > 0 {
		l.r.Advise("routes have the hostnames %s", explain.SummarizeList(hostnames))
	}
}

// frontAddr returns the address at which the Ingresses of a class are served. The shared one may be that of a
// node.
func (l *lookup) frontAddr(class string) netip.Addr {
	if s := l.Snapshot.Service(model.ClassService(class)); s != nil && class != "" {
		if all := slices.Concat(s.LoadBalancerAddrs, s.ClusterIPs); len(all) > 0 {
			return all[0]
		}
	}

	for i := range l.Snapshot.Ingresses() {
		// it may be outside the cluster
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
