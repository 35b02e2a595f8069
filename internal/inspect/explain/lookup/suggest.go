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

// suggester works out what the user probably meant by a name that does not resolve.
type suggester struct{ *lookup }

// explainFailure explains why no lookup step returned an address, for the name that the user most likely meant. If that
// name belongs to a headless Service, it returns the Service, because the cause lies in its endpoints.
func (l suggester) explainFailure(steps []explain.LookupStep) (headless *model.Service) {
	intended := l.intendedName(steps)
	defer l.recordMissingService(intended)

	if l.explainCommonMistake() {
		return nil
	}

	// If namespaces cannot be listed, the top-level domain of an external name looks like a hidden namespace.
	namespace := l.NamespaceFromFQDN(intended)
	if !l.IsNamespaceVisible(namespace) && !slices.Contains([]string{"com", "org", "net", "io"}, namespace) {
		l.hiddenNamespaceErr = explain.HiddenNamespaceError(namespace)
		return nil
	}
	if l.Brief && !l.reserveSearchBudget(namespace) {
		l.result.FailLookup(model.NameMissing, "%s does not resolve", l.result.Lookup.Name)
		return nil
	}
	if l.explainPodName(intended) || l.explainMissingSubdomain() {
		return nil
	}

	if s := l.ServiceByFQDN(intended); s != nil && s.Headless {
		return s
	}

	diagnosis, ok := dns.Explain(l.Snapshot, l.Zone, intended)
	if !ok || (len(diagnosis.Advice) == 0 && l.isExternalName(l.result.Lookup.Name)) {
		l.failUnknownExternalName(l.result.Lookup.Name)
		return nil
	}

	l.result.FailLookup(model.NameMistaken, "%s", diagnosis.Text)
	if s := l.ServiceByFQDN(intended); s != nil && s.Type == model.TypeExternalName {
		l.result.Code = model.AliasBroken
	} else if len(diagnosis.SimilarServices) > 0 && !slices.ContainsFunc(diagnosis.SimilarServices, l.hasRequestedPort) {
		// Similar names without the requested port are probably unrelated, like sonarr and radarr.
		l.result.Code = model.NameMissing
	}

	l.result.Object = explain.ServiceRef(diagnosis.MissingService)
	l.result.Advice = append(l.result.Advice, diagnosis.Advice...)

	host, _, _ := strings.Cut(intended, ".")
	if len(l.result.Advice) == 0 && l.Pods != nil {
		if p, ok := l.Pods.Pod(l.to.Namespace, host); ok {
			l.result.Advise("%s is the name of a pod in namespace %s, and only Services have names in DNS", host, p.Namespace)
			l.adviseServices(p)
		}
	}

	if len(l.result.Advice) == 0 {
		l.result.Advise("%sfrom another namespace, use SERVICE.NAMESPACE",
			l.KubectlAdvice("`kubectl get services -A` lists all Services; "))
		if l.result.Code == model.NameMistaken && diagnosis.MissingService.Name != "" {
			l.result.Code = model.NameMissing
		}
		l.suggestServices(namespace, intended)
	}
	return nil
}

// hasRequestedPort reports whether Service s has the port that the client uses. It is also true if the port number is
// unknown, or if s lists no ports.
func (l suggester) hasRequestedPort(s *model.Service) bool {
	port := explain.ParsePort(l.to.Port)
	return port == 0 || len(s.Ports) == 0 ||
		slices.ContainsFunc(s.Ports, func(p model.Port) bool { return p.Port == port })
}

// recordMissingService records which Service a failed name refers to, so that the caller can look for it in sources
// that were not read.
func (l suggester) recordMissingService(fqdn string) {
	short, ok := strings.CutSuffix(fqdn, ".svc."+l.domain)
	labels := strings.Split(short, ".")
	if n := len(labels); ok && n >= 2 && l.result.Fails() && l.result.Object.Name == "" {
		l.result.Object = explain.ServiceRef(model.ServiceName{Namespace: labels[n-1], Name: labels[n-2]})
	}
}

// reserveSearchBudget charges the cost of a search for similar names in a namespace. It returns false if the budget is
// already exhausted.
func (l suggester) reserveSearchBudget(namespace string) bool {
	if l.SearchBudgetExhausted() {
		return false
	}

	services := slices.Collect(l.Snapshot.ServicesInNamespace(namespace))
	namespaces := slices.Collect(l.Snapshot.Namespaces())
	l.ChargeSearchBudget(len(services) + len(namespaces)/10)
	return true
}

// suggestServices suggests existing Services in a namespace in place of the missing one that the client named.
func (l suggester) suggestServices(namespace, intended string) {
	intended, _, _ = strings.Cut(intended, ".")
	var names, similar []string
	for s := range l.Snapshot.ServicesInNamespace(namespace) {
		name := s.Name.Name
		names = append(names, name)
		hasPort := explain.ParsePort(l.to.Port) != 0 && l.hasRequestedPort(s)
		if name != intended && (typo.ContainsWords(name, intended) || (hasPort && typo.ContainsWords(intended, name))) {
			similar = append(similar, name)
			if hasPort && l.result.Code == model.NameMissing {
				l.result.Code = model.NameMistaken
			}
		}
	}

	if len(similar) > 0 {
		closest := slices.MinFunc(similar, func(a, b string) int { return len(a) - len(b) })
		l.result.SetRootCause(model.Finding{Fix: fmt.Sprintf("did you mean Service %s/%s?", namespace, closest)})
	} else if len(names) > 0 {
		fix := fmt.Sprintf("create the Service, or use one that namespace %s has: %s", namespace,
			explain.JoinFirst(names, ", "))
		l.result.SetRootCause(model.Finding{Fix: fix})
	}
}

// explainMissingSubdomain explains the name HOST.SUBDOMAIN of a pod in the client's namespace, which needs a Service
// named after the subdomain. It returns false for other names.
func (l suggester) explainMissingSubdomain() bool {
	name := l.result.Lookup.Name
	_, subdomain, _ := strings.Cut(name, ".")
	if strings.Count(name, ".") != 1 || l.from.Namespace == "" || l.Snapshot.HasNamespace(subdomain) || l.Pods == nil {
		return false
	}

	hasName := func(p model.Pod) bool { return p.Hostname+"."+p.Subdomain == name }
	if !slices.ContainsFunc(l.Pods.PodsInNamespace(l.from.Namespace), hasName) {
		return false
	}
	return l.explainPodName(name + "." + l.from.Namespace + ".svc." + l.domain)
}

// failUnknownExternalName fails the lookup of an external name that has no address.
func (l suggester) failUnknownExternalName(name string) {
	l.noteLocalResolverUsed(name)
	if l.upstreamErr != nil {
		l.result.FailLookup(model.DNSUnavailable, "the upstream servers do not answer for %s: %v", name, l.upstreamErr)
		if !l.APIOnly {
			l.result.Advise("check the nameservers in this machine's /etc/resolv.conf, because the cluster's DNS uses them")
		}
		return
	}

	l.result.FailLookup(model.NameOutside, "neither the cluster's DNS nor the upstream servers know %s", name)
	if l.to.URL != nil { // an Ingress without a controller may have the host
		l.result.Advice = append(l.result.Advice, l.RoutePlan("").Explain(name, "/", l.to.UsesTLS()).Advice...)
	}
	l.result.Advise("check the spelling; names in the cluster are SERVICE.NAMESPACE")
}

// intendedName returns the fully qualified name that the user most likely meant. One label is a Service in the origin's
// namespace. Two labels are a Service and its namespace, unless the second label is a Service in the origin's
// namespace: then the first is one of its endpoints.
func (l suggester) intendedName(steps []explain.LookupStep) string {
	requested := strings.TrimSuffix(l.to.Name, ".")
	labels := strings.Split(requested, ".")
	names := make([]string, len(steps))
	for i, s := range steps {
		names[i] = s.Name
	}

	if strings.HasSuffix(requested, ".pod."+l.domain) || strings.HasSuffix(requested, ".svc."+l.domain) {
		return requested
	}
	lastLabel := model.ServiceName{Namespace: l.from.Namespace, Name: labels[len(labels)-1]}
	if len(labels) > 1 && l.Snapshot.Service(lastLabel) != nil {
		return names[0]
	}

	for _, suffix := range []string{"", "." + l.domain, ".svc." + l.domain} {
		if name := requested + suffix; slices.Contains(names, name) && l.isServiceName(name) {
			return name
		}
	}
	return names[0]
}

// isServiceName reports whether a name has the form SERVICE.NAMESPACE.svc.DOMAIN, or lies below such a name.
func (l suggester) isServiceName(name string) bool {
	short, ok := strings.CutSuffix(name, ".svc."+l.domain)
	return ok && strings.Contains(short, ".")
}

// explainCommonMistake explains a name with a well-known mistake: the name of a container or a node, the wrong cluster
// domain, .pod instead of .svc, or a missing .svc. It returns false for other names.
func (l suggester) explainCommonMistake() bool {
	name := l.result.Lookup.Name
	svcSuffix := ".svc." + l.domain
	p := l.from.Pod
	isContainer := p != nil && slices.Contains(p.Containers, name)
	if isContainer && l.ServiceByFQDN(name+"."+p.Namespace+svcSuffix) == nil {
		l.result.FailLookup(model.NameMistaken,
			"%s is a container of the client's own pod, and containers have no names in DNS",
			name)
		l.result.Advise("connect to localhost: the containers of a pod share its network")
		return true
	}

	n := l.Snapshot.NodeByName(name)
	if n != nil && !l.FromManifests && l.ServiceByFQDN(name+"."+l.from.Namespace+svcSuffix) == nil {
		l.result.FailLookup(model.NameMistaken,
			"%s is the name of a node, and the cluster's DNS does not know the names of nodes",
			name)
		l.result.Advise("connect to the node's address%s; a pod gets that of its own node from the field status.hostIP",
			model.PrefixIfNotEmpty(" ", explain.SummarizeAddrs(n.Addrs)))
		return true
	}

	var short, reason string
	if before, domain, ok := strings.Cut(name, ".svc."); ok && domain != l.domain {
		short = before
		reason = fmt.Sprintf("the domain of this cluster is %s, not %s", l.domain, domain)
	} else if before, ok := strings.CutSuffix(name, ".pod."+l.domain); ok {
		short = before
		reason = "the names below .pod are only addresses with dashes; other names are below .svc"
	} else if before, ok := strings.CutSuffix(name, "."+l.domain); ok && !strings.HasSuffix(name, svcSuffix) {
		short = before
		reason = "the name lacks .svc between the namespace and the cluster's domain"
	} else {
		return false
	}

	corrected := short + svcSuffix
	if l.ServiceByFQDN(corrected) == nil && len(l.queryClusterDNS(corrected).Addrs) == 0 {
		return l.IsNamespaceVisible(l.NamespaceFromFQDN(corrected)) && l.explainPodName(corrected)
	}

	l.result.FailLookup(model.NameMistaken, "%s", reason)
	l.result.Advise("ask for %s", corrected)
	return true
}

// explainPodName explains an unresolved name that refers to a pod or a workload instead of a Service. It returns false
// for other names. name must be fully qualified, below .svc.DOMAIN.
func (l suggester) explainPodName(name string) bool {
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
			return l.explainPodHostname(p, host, labels[1:len(labels)-1])
		case workload == host && len(labels) == 2:
			l.result.FailLookup(model.NameMistaken, "%s is the name of a %s, and only Services have names in DNS", host,
				strings.Fields(p.Owner)[0])
			l.adviseServices(p)
			return true
		}
	}
	return false
}

// explainPodHostname explains why pod p has no DNS record under the requested name, and suggests one that works.
// serviceLabels holds the label between host and the namespace, if there is one. It returns false if it finds no
// reason.
func (l suggester) explainPodHostname(p model.Pod, host string, serviceLabels []string) bool {
	field := "the subdomain of the pod"
	stateful := strings.HasPrefix(p.Owner, "StatefulSet ")
	if stateful {
		field = "serviceName of " + p.Owner
	}

	s := l.Snapshot.Service(model.ServiceName{Namespace: p.Namespace, Name: p.Subdomain})
	hasDNSName := s != nil && p.Hostname != "" && s.Selector != "" && p.Matches(s.Selector)
	switch {
	case len(serviceLabels) == 0 && host != p.Name:
		l.result.FailLookup(model.NameMistaken,
			"%s is the hostname of pod %s, and a pod has a name in DNS only below a Service",
			host, p.Name)
	case len(serviceLabels) == 0:
		l.result.FailLookup(model.NameMistaken, "%s is the name of a pod, and a pod has a name in DNS only below a Service",
			p.Name)
	case p.Hostname == "" || p.Subdomain == "":
		l.result.FailLookup(model.NameMistaken,
			"pod %s has no name below Service %s, because it lacks a hostname or a subdomain",
			p.Name, serviceLabels[0])
		if stateful {
			l.result.Advise("create %s again, with `serviceName: %s`", p.Owner, serviceLabels[0])
		}
		l.result.Advise("use a StatefulSet with `serviceName: %s`, or set hostname and `subdomain: %[1]s` in the pod",
			serviceLabels[0])
	case p.Subdomain != serviceLabels[0]:
		l.result.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because %s is %q",
			p.Name, serviceLabels[0], field,
			p.Subdomain)
		if !hasDNSName {
			l.result.Advise("change %s to %q, which needs new pods, or create a headless Service %s for them",
				field, serviceLabels[0],
				p.Subdomain)
		}
	case s == nil:
		l.result.FailLookup(model.NameMistaken, "%s is %q, but there is no Service %s/%[2]s", field, p.Subdomain, p.Namespace)
		l.result.Advise("create it, with `clusterIP: None` and a selector for the pods")
	case !hasDNSName && s.Selector != "":
		l.result.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because selector %s does not match it",
			p.Name, s.Name, s.Selector)
		l.result.Advise("change the selector, or the labels of the pod")
	case p.NotReadyReason != "" && !s.PublishNotReady:
		l.result.FailLookup(model.NoEndpoints, "pod %s has no name below Service %s while it is not ready: %s",
			p.Name, s.Name,
			p.NotReadyReason)
		l.result.Advise("set publishNotReadyAddresses: true if the name must resolve before the pod is ready")
		return true
	default:
		return false
	}

	if hasDNSName {
		l.result.Advise("ask for %s.%s", p.Hostname, l.ServiceFQDN(s.Name))
	} else if len(serviceLabels) == 0 {
		l.adviseServices(p)
		if p.Subdomain == "" {
			l.result.Advise("for the name HOSTNAME.SUBDOMAIN, set `hostname` and `subdomain` in the pod, and create a " +
				"headless Service with the name of the subdomain")
		}
	}
	return true
}

// adviseServices names the Services through which a pod can be reached.
func (l suggester) adviseServices(p model.Pod) {
	adviceBefore := len(l.result.Advice)
	for s := range l.Snapshot.ServicesInNamespace(p.Namespace) {
		switch {
		case s.Selector == "" || !p.Matches(s.Selector) || len(l.result.Advice) >= explain.MaxAdvice:
		case s.Headless && p.Subdomain == "" && p.Owner == "":
			l.result.Advise("set `hostname: %s` and `subdomain: %s` in the pod, and ask for %[1]s.%[3]s", p.Name, s.Name.Name,
				l.ServiceFQDN(s.Name))
		default:
			l.result.Advise("Service %s selects it: ask for %s", s.Name, l.ServiceFQDN(s.Name))
		}
	}

	if len(l.result.Advice) == adviceBefore {
		object := "pod " + p.Name // kubectl expose supports neither StatefulSets nor DaemonSets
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
		l.result.Advise("create a Service: `kubectl -n %s expose %s --port %s`", p.Namespace, object, port)
	}
}
