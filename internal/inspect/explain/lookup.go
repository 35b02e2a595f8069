package explain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
)

// lookup resolves the destination's name with the resolver settings of the origin.
type lookup struct {
	*World
	from Origin
	to   destination
	r    *Result

	unanswering error  // why the upstream servers do not answer
	hidden      string // a namespace that the name may lead to, and whose Services are not known
}

// run returns the address to which the name leads, or the headless Service that has the name. If it returns neither,
// the explanation has ended.
func (l *lookup) run() (addr netip.Addr, headless *model.Service) {
	found := &Lookup{Name: strings.TrimSuffix(l.to.name, ".")}
	l.r.Lookup = found
	if addrs, why := l.hosts(l.from, l.to.name); len(addrs) > 0 {
		found.Steps, found.Addrs, found.Chosen = []Step{{found.Name, few(addrs)}}, addrs, l.pick(addrs)
		found.By = "the hosts file (" + why + ")"
		return found.Chosen, nil
	}
	res := l.resolver(l.from)
	if !res.cluster {
		return l.elsewhere(res), nil
	}
	if found.Resolver = res.String(); l.noServer() {
		return addr, nil
	}
	for _, name := range res.searched(l.to.name) {
		a := l.query(name)
		var err error
		if a.Outside && l.cannotAsk(cmp.Or(a.CNAME, a.Rewritten, name), a) {
			return addr, nil
		} else if a.Outside {
			a.Addrs, err = l.ask(cmp.Or(a.CNAME, a.Rewritten, name))
		}
		found.Steps = append(found.Steps, Step{name, l.answer(name, a, err)})
		found.CNAME, found.By = a.CNAME, directiveOf(a)
		s := l.named(cmp.Or(a.Rewritten, name))
		if len(a.Addrs) == 0 && l.stoppedByCorefile(name, a) {
			return addr, nil
		}
		if s != nil && a.CNAME != "" {
			l.r.Service = s.Name.String()
		}
		if found.Addrs = a.Addrs; len(a.Addrs) > 0 {
			found.Chosen = l.pick(a.Addrs)
			if s != nil && s.Headless && a.By == "" {
				return addr, s
			}
			return found.Chosen, nil
		}
		if !a.Outside || a.CNAME == "" && name != found.Name {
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
	return addr, l.noName(found.Steps)
}

// ask resolves a name through the upstream servers. After one failure it does not ask again, since each timeout may
// take seconds.
func (l *lookup) ask(name string) (addrs []netip.Addr, err error) {
	if l.Resolve != nil && l.unanswering == nil {
		addrs, l.unanswering = l.Resolve(name)
		if len(addrs) > 0 {
			l.askedHere(name)
		}
	}
	return addrs, l.unanswering
}

// answer describes the answer for a name.
func (l *lookup) answer(name string, a dns.Resolution, err error) string {
	alias := ""
	if a.Rewritten != "" {
		alias, name = "rewritten to "+a.Rewritten+", ", a.Rewritten
	}
	if a.CNAME != "" {
		alias += "alias of " + a.CNAME + ", "
	}
	switch {
	case len(a.Addrs) > 0 && a.By != "":
		return alias + few(a.Addrs) + ", by " + a.By + " in the Corefile"
	case len(a.Addrs) > 0:
		return alias + few(a.Addrs)
	case a.By == "forward":
		return alias + "no address: no forward in the Corefile takes the name"
	case a.By != "":
		return alias + "no address, by " + a.By + " in the Corefile"
	case a.Outside && err != nil:
		return alias + "no answer from the upstream servers"
	case a.Outside:
		return alias + "no address from the upstream servers"
	}
	code := "NXDOMAIN"
	if a.Exists {
		code = "no address (NODATA)"
	}
	if why, ok := dns.Explain(l.Snapshot, l.Zone, name); ok && l.visible(l.namespaceOf(name)) {
		code += ": " + why.Text
	}
	if a.Rewritten != "" {
		return alias + code
	}
	return code
}

func join[T interface{ String() string }](all []T) string {
	var parts []string
	for _, v := range all {
		parts = append(parts, v.String())
	}
	return strings.Join(parts, ", ")
}

// alias ends at an ExternalName that points out of the cluster and has no address there.
func (l *lookup) alias(cname string, err error) {
	labels := strings.Split(cname, ".")
	namespace := l.from.namespace
	if len(labels) == 2 {
		namespace = labels[1]
	}
	if len(labels) > 1 {
		l.askedHere(cname)
	}
	switch {
	case err != nil:
		l.r.end(NoSuchName, "it is an alias of %s, and the upstream servers do not answer: %v", cname, err)
	case len(labels) == 1:
		l.r.end(NoSuchName, "it is an alias of %q, which is looked up as it stands: an alias has no search path, and no "+
			"external server knows a name without a dot", cname)
	default:
		l.r.end(NoSuchName, "it is an alias of %s, and the upstream servers know no such name", cname)
	}
	if inside := l.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: labels[0]}); inside != nil &&
		len(labels) <= 2 {
		l.r.advise("if Service %s is meant, its full name is %s", inside.Name, l.nameOf(inside.Name))
		return
	}
	l.r.advise("set externalName to the full name of an existing machine")
}

// pick returns the first address of the origin's family, or else the first address.
func (l *lookup) pick(all []netip.Addr) netip.Addr {
	ipv6 := l.from.Addr.Is6()
	if n := l.Snapshot.NodeNamed(l.from.Node); n != nil && !l.from.Addr.IsValid() {
		ipv6 = n.Addr(true).IsValid() && !n.Addr(false).IsValid()
	}
	for _, a := range all {
		if a.Is6() == ipv6 {
			return a
		}
	}
	return all[0]
}

// elsewhere resolves a name for an origin that does not use the cluster's DNS. Only names outside the cluster and hosts
// of Ingresses resolve there.
func (l *lookup) elsewhere(res resolver) netip.Addr {
	found := l.r.Lookup
	if strings.Contains(found.Name, ".") && !strings.HasSuffix("."+found.Name, "."+l.Zone.Domain) {
		if found.Addrs, _ = l.ask(found.Name); len(found.Addrs) > 0 {
			found.Steps = []Step{{found.Name, few(found.Addrs)}}
			found.Chosen = l.pick(found.Addrs)
			return found.Chosen
		}
	}
	if a := l.ingressAddr(l.to.name); a.IsValid() {
		return a
	}
	if l.notOurs(res); l.to.url != nil && l.from.Kind == fromLAN && len(l.r.Advice) == 0 {
		l.noHost()
	}
	if len(l.r.Advice) == 0 {
		l.r.advise("give an address, or --from pod/NAMESPACE/NAME to ask the cluster's DNS")
	}
	return netip.Addr{}
}

// notOurs ends with the explanation that the origin does not use the cluster's DNS.
func (l *lookup) notOurs(res resolver) {
	who := "a node"
	switch {
	case l.from.Kind == fromLAN:
		who = "a machine on the LAN"
	case res.why != "":
		who = "this pod (" + res.why + ")"
	}
	l.r.end(NoSuchName, "%s does not ask the cluster's DNS, and no other server knows the names of Services", who)
	if res.advice != "" {
		l.r.advise("%s", res.advice)
	}
	usual := resolver{search: []string{l.to.namespace + ".svc." + l.Zone.Domain, "svc." + l.Zone.Domain,
		l.Zone.Domain}, ndots: defaultNdots}
	for _, name := range usual.searched(l.to.name) {
		if s := l.named(name); s != nil {
			l.r.advise("use an address: `minato explain svc/%s/%s --from %s` goes on from there", s.Name.Namespace, s.Name.Name,
				l.from.flag())
			return
		}
	}
}

func (o Origin) flag() string {
	switch {
	case o.Kind == fromLAN && o.Name != "":
		return fromLAN
	case o.pod != nil:
		return fromPod + "/" + o.Name
	case o.Name != "":
		return o.Kind + "/" + o.Name
	}
	return o.Addr.String()
}

// noName explains why no step gave an address, for the name that the user most likely meant. It returns the Service of
// that name if it is headless, because then the reason is in its endpoints.
func (l *lookup) noName(steps []Step) (headless *model.Service) {
	if l.misspelled() {
		return nil
	}
	meant := l.meant(steps)
	// Without the list of namespaces, the end of a name outside the cluster looks like a namespace.
	namespace := l.namespaceOf(meant)
	if !l.visible(namespace) && !slices.Contains([]string{"com", "org", "net", "io"}, namespace) {
		l.hidden = namespace
		return nil
	}
	if l.podName(meant) {
		return nil
	}
	if s := l.named(meant); s != nil && s.Headless {
		return s
	}
	why, ok := dns.Explain(l.Snapshot, l.Zone, meant)
	if !ok || len(why.Advice) == 0 && l.isOutside(l.r.Lookup.Name) {
		l.unknown(l.r.Lookup.Name)
		return nil
	}
	l.r.end(NoSuchName, "%s", why.Text)
	l.r.Advice = append(l.r.Advice, why.Advice...)
	if host, _, _ := strings.Cut(meant, "."); len(l.r.Advice) == 0 && l.Pods != nil {
		if p, ok := l.Pods.Pod(l.to.namespace, host); ok {
			l.r.advise("%s is the name of a pod in namespace %s, and only Services have names in DNS", host, p.Namespace)
			l.adviseServices(p)
		}
	}
	if len(l.r.Advice) == 0 {
		l.r.advise("`kubectl get services -A` lists all Services; from another namespace, use SERVICE.NAMESPACE")
	}
	return nil
}

// isOutside reports whether a name looks like one outside the cluster: its last label names no namespace.
func (l *lookup) isOutside(name string) bool {
	i := strings.LastIndexByte(name, '.')
	return i >= 0 && name[i:] != ".svc" && !strings.HasSuffix(name, "."+l.Zone.Domain) &&
		!l.Snapshot.HasNamespace(name[i+1:])
}

// unknown ends at a name outside the cluster that has no address.
func (l *lookup) unknown(name string) {
	l.askedHere(name)
	if l.unanswering != nil {
		l.r.end(NoSuchName, "the upstream servers do not answer for %s: %v", name, l.unanswering)
		if !l.Foreign {
			l.r.advise("check the nameservers in this machine's /etc/resolv.conf, because the cluster's DNS uses them")
		}
		return
	}
	l.r.end(NoSuchName, "neither the cluster's DNS nor the upstream servers know %s", name)
	l.r.advise("check the spelling; names in the cluster are SERVICE.NAMESPACE")
}

// meant returns the fully qualified name that the user most likely meant. One label is a Service in the origin's
// namespace. Two labels are a Service and its namespace, unless the second label is a Service in the origin's
// namespace: then the first is one of its endpoints.
func (l *lookup) meant(steps []Step) string {
	labels := strings.Split(strings.TrimSuffix(l.to.name, "."), ".")
	names := make([]string, len(steps))
	for i, s := range steps {
		names[i] = s.Name
	}
	asked := strings.TrimSuffix(l.to.name, ".")
	if strings.HasSuffix(asked, ".pod."+l.Zone.Domain) {
		return asked
	}
	if len(labels) > 1 &&
		l.Snapshot.Service(model.ServiceName{Namespace: l.from.namespace, Name: labels[len(labels)-1]}) != nil {
		return names[0]
	}
	for _, suffix := range []string{"", "." + l.Zone.Domain, ".svc." + l.Zone.Domain} {
		if name := asked + suffix; slices.Contains(names, name) && strings.HasSuffix(name, ".svc."+l.Zone.Domain) &&
			l.isService(name) {
			return name
		}
	}
	return names[0]
}

// isService reports whether a name has the form SERVICE.NAMESPACE.svc.DOMAIN, or lies below such a name.
func (l *lookup) isService(name string) bool {
	front, ok := strings.CutSuffix(name, ".svc."+l.Zone.Domain)
	return ok && strings.Contains(front, ".")
}

// ingressAddr returns the address of the Ingresses if one of them has a rule for the URL's host, and an invalid address
// otherwise. In reality, DNS outside the cluster resolves the host; it should point to this address.
func (l *lookup) ingressAddr(host string) netip.Addr {
	if l.to.url == nil {
		return netip.Addr{}
	}
	to, url := l.to, *l.to.url
	url.Host, to.url = host, &url
	classes := l.classesWith(to)
	if len(classes) == 0 {
		return netip.Addr{}
	}
	a := l.frontAddr(classes[0])
	if a.IsValid() {
		l.r.notef("DNS outside the cluster answers for %s: here it is taken to give %s, where Ingresses are served", host, a)
	}
	return a
}

// noHost ends a request from outside to a URL whose host has no Ingress.
func (l *lookup) noHost() {
	plan := l.routes("")
	e := plan.Explain(l.to.name, l.to.url.EscapedPath(), l.to.tls())
	l.r.end(NoSuchName, "DNS outside the cluster answers for %s, and no Ingress has a rule for it", l.to.name)
	l.r.Advice = append(l.r.Advice, e.Advice...)
	var hosts []string
	all := plan.Hosts()
	for _, class := range plan.Classes() {
		all = append(all, plan.At(class).Hosts()...)
	}
	for _, h := range all {
		if dns.Similar(h.Name, l.to.name) {
			l.r.advise("did you mean %s://%s%s?", l.to.url.Scheme, h.Name, l.to.url.EscapedPath())
		}
		hosts = append(hosts, cmp.Or(h.Name, "(any)"))
	}
	hostnames, hints := l.gateways().hostnames(l.to.name)
	if l.Snapshot.GatewayAPI.Routes.Len() > 0 {
		l.r.end(NoSuchName, "DNS outside the cluster answers for %s, and no Ingress or route has a rule for it", l.to.name)
	}
	if l.r.Advice = append(l.r.Advice, hints...); len(l.r.Advice) > 0 {
		return
	}
	if len(hosts) > 0 {
		l.r.advise("Ingresses have rules for %s", strings.Join(hosts, ", "))
	}
	if len(hostnames) > 0 {
		l.r.advise("routes have the hostnames %s", someOf(hostnames))
	}
}

// frontAddr returns the address at which the Ingresses of a class are served. For the shared one, that of a node may
// stand in.
func (l *lookup) frontAddr(class string) netip.Addr {
	if s := l.Snapshot.Service(model.ClassService(class)); s != nil && class != "" {
		if all := slices.Concat(s.LoadBalancerAddrs, s.ClusterIPs); len(all) > 0 {
			return all[0]
		}
	}
	for i := range l.Snapshot.Ingresses() {
		published := i.Controller != nil && len(i.Controller.Flags.PublishAddresses) > 0 // it may be outside the cluster
		if i.Served && i.OwnAddress == class && len(i.Addrs) > 0 && !published {
			return i.Addrs[0]
		}
	}
	for n := range l.Snapshot.Nodes() {
		return n.Addr(false)
	}
	return netip.Addr{}
}
