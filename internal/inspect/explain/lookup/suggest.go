package lookup

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/typo"
)

// mistake finds out what a name without an address was meant for.
type mistake struct{ *lookup }

// explain says why no step gave an address, for the name that the user most likely meant. It returns the Service of
// that name if it is headless, because then the reason is in its endpoints.
func (l mistake) explain(steps []explain.LookupStep) (headless *model.Service) {
	meant := l.meant(steps)
	defer l.blameService(meant)

	if l.misspelled() {
		return nil
	}

	// Without the list of namespaces, the end of a name outside the cluster looks like a namespace.
	namespace := l.NamespaceFromFQDN(meant)
	if !l.IsNamespaceVisible(namespace) && !slices.Contains([]string{"com", "org", "net", "io"}, namespace) {
		l.hidden = explain.HiddenNamespaceError(namespace)
		return nil
	}
	if l.Brief && !l.affordsSearch(namespace) {
		l.r.FailLookup(model.NameMissing, "%s does not resolve", l.r.Lookup.Name)
		return nil
	}
	if l.podName(meant) || l.belowMissingService() {
		return nil
	}

	if s := l.ServiceByFQDN(meant); s != nil && s.Headless {
		return s
	}

	why, ok := dns.Explain(l.Snapshot, l.Zone, meant)
	if !ok || (len(why.Advice) == 0 && l.isOutside(l.r.Lookup.Name)) {
		l.unknown(l.r.Lookup.Name)
		return nil
	}

	l.r.FailLookup(model.NameMistaken, "%s", why.Text)
	if s := l.ServiceByFQDN(meant); s != nil && s.Type == model.TypeExternalName {
		l.r.Code = model.AliasBroken
	} else if len(why.SimilarServices) > 0 && !slices.ContainsFunc(why.SimilarServices, l.fits) {
		// as sonarr and radarr, which are unrelated
		l.r.Code = model.NameMissing
	}

	l.r.Object, l.r.Advice = explain.ServiceRef(why.MissingService), append(l.r.Advice, why.Advice...)
	host, _, _ := strings.Cut(meant, ".")
	if len(l.r.Advice) == 0 && l.Pods != nil {
		if p, ok := l.Pods.Pod(l.to.Namespace, host); ok {
			l.r.Advise("%s is the name of a pod in namespace %s, and only Services have names in DNS", host, p.Namespace)
			l.adviseServices(p)
		}
	}

	if len(l.r.Advice) == 0 {
		l.r.Advise("%sfrom another namespace, use SERVICE.NAMESPACE",
			l.KubectlAdvice("`kubectl get services -A` lists all Services; "))
		if l.r.Code == model.NameMistaken && why.MissingService.Name != "" {
			l.r.Code = model.NameMissing
		}
		l.blameName(namespace, meant)
	}
	return nil
}

// fits reports whether the client could use a Service at the port that it asks for.
func (l mistake) fits(s *model.Service) bool {
	port := explain.ParsePort(l.to.Port)
	return port == 0 || len(s.Ports) == 0 ||
		slices.ContainsFunc(s.Ports, func(p model.Port) bool { return p.Port == port })
}

// blameService names the Service whose absence has made a name fail, so that a caller can look for it among what was
// not read.
func (l mistake) blameService(meant string) {
	short, ok := strings.CutSuffix(meant, ".svc."+l.domain)
	labels := strings.Split(short, ".")
	if n := len(labels); ok && n >= 2 && l.r.Fails() && l.r.Object.Name == "" {
		l.r.Object = explain.ServiceRef(model.ServiceName{Namespace: labels[n-1], Name: labels[n-2]})
	}
}

// affordsSearch counts the objects that the search for a similar name will look at.
func (l mistake) affordsSearch(namespace string) bool {
	if l.SearchBudgetExhausted() {
		return false
	}
	l.ChargeSearchBudget(len(slices.Collect(l.Snapshot.ServicesInNamespace(namespace))) +
		len(slices.Collect(l.Snapshot.Namespaces()))/10)
	return true
}

// blameName lists the Services that a client may have meant in place of one that does not exist.
func (l mistake) blameName(namespace, meant string) {
	meant, _, _ = strings.Cut(meant, ".")
	var names, longer []string
	for s := range l.Snapshot.ServicesInNamespace(namespace) {
		name := s.Name.Name
		names = append(names, name)
		hasPort := explain.ParsePort(l.to.Port) != 0 && l.fits(s)
		if name != meant && (typo.ContainsWords(name, meant) || (hasPort && typo.ContainsWords(meant, name))) {
			longer = append(longer, name)
			if hasPort && l.r.Code == model.NameMissing {
				l.r.Code = model.NameMistaken
			}
		}
	}

	if len(longer) > 0 {
		closest := slices.MinFunc(longer, func(a, b string) int { return len(a) - len(b) })
		l.r.SetRootCause(model.Finding{Fix: fmt.Sprintf("did you mean Service %s/%s?", namespace, closest)})
	} else if len(names) > 0 {
		l.r.SetRootCause(model.Finding{Fix: fmt.Sprintf("create the Service, or use one that namespace %s has: %s", namespace,
			explain.JoinFirst(names, ", "))})
	}
}

// belowMissingService explains HOST.SUBDOMAIN for a pod of the client's namespace, if no Service has the name of the
// subdomain. It returns false for other names.
func (l mistake) belowMissingService() bool {
	name := l.r.Lookup.Name
	_, subdomain, _ := strings.Cut(name, ".")
	return strings.Count(name, ".") == 1 && l.from.Namespace != "" && !l.Snapshot.HasNamespace(subdomain) &&
		l.Pods != nil &&
		slices.ContainsFunc(l.Pods.PodsInNamespace(l.from.Namespace), func(p model.Pod) bool {
			return p.Hostname+"."+p.Subdomain == name
		}) && l.podName(name+"."+l.from.Namespace+".svc."+l.domain)
}

// unknown ends at a name outside the cluster that has no address.
func (l mistake) unknown(name string) {
	l.askedHere(name)
	if l.unanswering != nil {
		l.r.FailLookup(model.DNSUnavailable, "the upstream servers do not answer for %s: %v", name, l.unanswering)
		if !l.APIOnly {
			l.r.Advise("check the nameservers in this machine's /etc/resolv.conf, because the cluster's DNS uses them")
		}
		return
	}
	l.r.FailLookup(model.NameOutside, "neither the cluster's DNS nor the upstream servers know %s", name)
	if l.to.URL != nil { // an Ingress that nobody serves may have the host
		l.r.Advice = append(l.r.Advice, l.RoutePlan("").Explain(name, "/", l.to.UsesTLS()).Advice...)
	}
	l.r.Advise("check the spelling; names in the cluster are SERVICE.NAMESPACE")
}

// meant returns the fully qualified name that the user most likely meant. One label is a Service in the origin's
// namespace. Two labels are a Service and its namespace, unless the second label is a Service in the origin's
// namespace: then the first is one of its endpoints.
func (l mistake) meant(steps []explain.LookupStep) string {
	asked := strings.TrimSuffix(l.to.Name, ".")
	labels := strings.Split(asked, ".")
	names := make([]string, len(steps))
	for i, s := range steps {
		names[i] = s.Name
	}

	if strings.HasSuffix(asked, ".pod."+l.domain) || strings.HasSuffix(asked, ".svc."+l.domain) {
		return asked
	}
	if len(labels) > 1 &&
		l.Snapshot.Service(model.ServiceName{Namespace: l.from.Namespace, Name: labels[len(labels)-1]}) != nil {
		return names[0]
	}

	for _, suffix := range []string{"", "." + l.domain, ".svc." + l.domain} {
		if name := asked + suffix; slices.Contains(names, name) && l.isService(name) {
			return name
		}
	}
	return names[0]
}

// isService reports whether a name has the form SERVICE.NAMESPACE.svc.DOMAIN, or lies below such a name.
func (l mistake) isService(name string) bool {
	short, ok := strings.CutSuffix(name, ".svc."+l.domain)
	return ok && strings.Contains(short, ".")
}

// misspelled explains a name that works after a usual correction. It returns false for other names.
func (l mistake) misspelled() bool {
	name := l.r.Lookup.Name
	svc := ".svc." + l.domain
	if p := l.from.Pod; p != nil && slices.Contains(p.Containers, name) &&
		l.ServiceByFQDN(name+"."+p.Namespace+svc) == nil {
		l.r.FailLookup(model.NameMistaken, "%s is a container of the client's own pod, and containers have no names in DNS",
			name)
		l.r.Advise("connect to localhost: the containers of a pod share its network")
		return true
	}

	if n := l.Snapshot.NodeByName(name); n != nil && !l.FromManifests &&
		l.ServiceByFQDN(name+"."+l.from.Namespace+svc) == nil {
		l.r.FailLookup(model.NameMistaken, "%s is the name of a node, and the cluster's DNS does not know the names of nodes",
			name)
		l.r.Advise("connect to the node's address%s; a pod gets that of its own node from the field status.hostIP",
			model.PrefixIfNotEmpty(" ", explain.SummarizeAddrs(n.Addrs)))
		return true
	}

	var short, why string
	if before, domain, ok := strings.Cut(name, ".svc."); ok && domain != l.domain {
		short = before
		why = fmt.Sprintf("the domain of this cluster is %s, not %s", l.domain, domain)
	} else if before, ok := strings.CutSuffix(name, ".pod."+l.domain); ok {
		short = before
		why = "the names below .pod are only addresses with dashes; other names are below .svc"
	} else if before, ok := strings.CutSuffix(name, "."+l.domain); ok && !strings.HasSuffix(name, svc) {
		short = before
		why = "the name lacks .svc between the namespace and the cluster's domain"
	} else {
		return false
	}

	if l.ServiceByFQDN(short+svc) == nil && len(l.query(short+svc).Addrs) == 0 {
		return l.IsNamespaceVisible(l.NamespaceFromFQDN(short+svc)) && l.podName(short+svc)
	}

	l.r.FailLookup(model.NameMistaken, "%s", why)
	l.r.Advise("ask for %s", short+svc)
	return true
}

// podName explains a name without an address that was meant for a pod or a workload. It returns false for other names.
// name is fully qualified, below the domain of Services.
func (l mistake) podName(name string) bool {
	short, _ := strings.CutSuffix(name, ".svc."+l.domain)
	labels := strings.Split(short, ".")
	if l.Pods == nil || short == name || len(labels) < 2 || len(labels) > 3 {
		return false
	}

	namespace, host := labels[len(labels)-1], labels[0]
	if (len(labels) == 2 && l.ServiceByFQDN(name) != nil) || !l.Snapshot.HasNamespace(namespace) {
		return false
	}

	pods := l.Pods.PodsInNamespace(namespace)
	l.ChargeSearchBudget(len(pods))
	for _, p := range pods {
		_, workload, _ := strings.Cut(p.Owner, " ")
		switch {
		case p.Name == host || p.Hostname == host:
			return l.nameOfPod(p, host, labels[1:len(labels)-1])
		case workload == host && len(labels) == 2:
			l.r.FailLookup(model.NameMistaken, "%s is the name of a %s, and only Services have names in DNS", host,
				strings.Fields(p.Owner)[0])
			l.adviseServices(p)
			return true
		}
	}
	return false
}

// nameOfPod says which name a pod has, if it is not the one below the Service that was asked for.
func (l mistake) nameOfPod(p model.Pod, host string, below []string) bool {
	field := "the subdomain of the pod"
	stateful := strings.HasPrefix(p.Owner, "StatefulSet ")
	if stateful {
		field = "serviceName of " + p.Owner
	}

	s := l.Snapshot.Service(model.ServiceName{Namespace: p.Namespace, Name: p.Subdomain})
	works := s != nil && p.Hostname != "" && s.Selector != "" && p.Matches(s.Selector)
	switch {
	case len(below) == 0 && host != p.Name:
		l.r.FailLookup(model.NameMistaken, "%s is the hostname of pod %s, and a pod has a name in DNS only below a Service",
			host, p.Name)
	case len(below) == 0:
		l.r.FailLookup(model.NameMistaken, "%s is the name of a pod, and a pod has a name in DNS only below a Service",
			p.Name)
	case p.Hostname == "" || p.Subdomain == "":
		l.r.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because it lacks a hostname or a subdomain",
			p.Name,
			below[0])
		if stateful {
			l.r.Advise("create %s again, with `serviceName: %s`", p.Owner, below[0])
		}
		l.r.Advise("use a StatefulSet with `serviceName: %s`, or set hostname and `subdomain: %[1]s` in the pod", below[0])
	case p.Subdomain != below[0]:
		l.r.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because %s is %q", p.Name, below[0], field,
			p.Subdomain)
		if !works {
			l.r.Advise("change %s to %q, which needs new pods, or create a headless Service %s for them", field, below[0],
				p.Subdomain)
		}
	case s == nil:
		l.r.FailLookup(model.NameMistaken, "%s is %q, but there is no Service %s/%[2]s", field, p.Subdomain, p.Namespace)
		l.r.Advise("create it, with `clusterIP: None` and a selector for the pods")
	case !works && s.Selector != "":
		l.r.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because selector %s does not match it",
			p.Name,
			s.Name, s.Selector)
		l.r.Advise("change the selector, or the labels of the pod")
	case p.NotReadyReason != "" && !s.PublishNotReady:
		l.r.FailLookup(model.NoEndpoints, "pod %s has no name below Service %s while it is not ready: %s", p.Name, s.Name,
			p.NotReadyReason)
		l.r.Advise("set publishNotReadyAddresses: true if the name must resolve before the pod is ready")
		return true
	default:
		return false
	}

	if works {
		l.r.Advise("ask for %s.%s", p.Hostname, l.ServiceFQDN(s.Name))
	} else if len(below) == 0 {
		l.adviseServices(p)
		if p.Subdomain == "" {
			l.r.Advise("for the name HOSTNAME.SUBDOMAIN, set `hostname` and `subdomain` in the pod, and create a " +
				"headless Service with the name of the subdomain")
		}
	}
	return true
}

// adviseServices names the Services through which a pod can be reached.
func (l mistake) adviseServices(p model.Pod) {
	before := len(l.r.Advice)
	for s := range l.Snapshot.ServicesInNamespace(p.Namespace) {
		switch {
		case s.Selector == "" || !p.Matches(s.Selector) || len(l.r.Advice) >= explain.MaxAdvice:
		case s.Headless && p.Subdomain == "" && p.Owner == "":
			l.r.Advise("set `hostname: %s` and `subdomain: %s` in the pod, and ask for %[1]s.%[3]s", p.Name, s.Name.Name,
				l.ServiceFQDN(s.Name))
		default:
			l.r.Advise("Service %s selects it: ask for %s", s.Name, l.ServiceFQDN(s.Name))
		}
	}

	if len(l.r.Advice) == before {
		object := "pod " + p.Name // kubectl exposes no StatefulSet and no DaemonSet
		if name, ok := strings.CutPrefix(p.Owner, "Deployment "); ok {
			object = "deployment " + name
		}
		port := "PORT"
		if explain.ParsePort(l.to.Port) != 0 {
			port = l.to.Port
		}
		if l.to.Protocol != model.TCP {
			port += " --protocol " + strings.ToUpper(l.to.Protocol.String())
		}
		l.r.Advise("create a Service: `kubectl -n %s expose %s --port %s`", p.Namespace, object, port)
	}
}
