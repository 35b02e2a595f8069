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

// explainFailure records why the name did not resolve, and suggests what the user may have meant. If the name belongs
// to a headless Service, it returns that Service instead, so that the caller can diagnose its endpoints.
func (sg suggester) explainFailure(steps []explain.LookupStep) (headless *model.Service) {
	intended := sg.intendedName(steps)
	defer sg.recordMissingService(intended)

	if sg.explainCommonMistake() {
		return nil
	}

	// Report a namespace that the account may not read. In "example.com", though, "com" is not a namespace.
	namespace := sg.NamespaceFromFQDN(intended)
	if !sg.IsNamespaceVisible(namespace) && !slices.Contains([]string{"com", "org", "net", "io"}, namespace) {
		sg.hiddenNamespaceErr = explain.HiddenNamespaceError(namespace)
		return nil
	}
	// Searching for similar names is expensive, so `explain --all` limits the total number of names it compares.
	if sg.BulkMode && !sg.reserveSearchBudget(namespace) {
		sg.result.FailLookup(model.NameMissing, "%s does not resolve", sg.result.Lookup.Name)
		return nil
	}
	if sg.explainPodName(intended) || sg.explainMissingSubdomain() {
		return nil
	}

	if s := sg.ServiceByFQDN(intended); s != nil && s.Headless {
		return s
	}

	diagnosis, ok := dns.Explain(sg.Snapshot, sg.Zone, intended)
	if !ok || (len(diagnosis.Advice) == 0 && sg.isExternalName(sg.result.Lookup.Name)) {
		sg.failNameOutsideCluster(sg.result.Lookup.Name)
		return nil
	}

	sg.result.FailLookup(model.NameMistaken, "%s", diagnosis.Text)
	if s := sg.ServiceByFQDN(intended); s != nil && s.Type == model.TypeExternalName {
		sg.result.Code = model.AliasBroken
	} else if len(diagnosis.SimilarServices) > 0 && !slices.ContainsFunc(diagnosis.SimilarServices, sg.hasRequestedPort) {
		// Similar names without the requested port are probably unrelated, like sonarr and radarr.
		sg.result.Code = model.NameMissing
	}

	sg.result.ObjectAtFault = explain.ServiceRef(diagnosis.MissingService)
	sg.result.Advice = append(sg.result.Advice, diagnosis.Advice...)

	// No similar Service was found. The client may have used the name of a pod.
	host, _, _ := strings.Cut(intended, ".")
	if len(sg.result.Advice) == 0 && sg.Pods != nil {
		if p, ok := sg.Pods.Pod(sg.to.Namespace, host); ok {
			sg.result.Advise("%s is the name of a pod in namespace %s, and only Services have names in DNS", host, p.Namespace)
			sg.suggestServicesForPod(p)
		}
	}

	// Nothing specific was found, so give general advice, and name the Services that do exist.
	if len(sg.result.Advice) == 0 {
		sg.result.Advise("%sfrom another namespace, use SERVICE.NAMESPACE",
			sg.KubectlAdvice("`kubectl get services -A` lists all Services; "))
		if sg.result.Code == model.NameMistaken && diagnosis.MissingService.Name != "" {
			sg.result.Code = model.NameMissing
		}
		sg.suggestServices(namespace, intended)
	}
	return nil
}

// hasRequestedPort reports whether Service s has the port that the client uses. It is also true if the port number is
// unknown, or if s lists no ports.
func (sg suggester) hasRequestedPort(s *model.Service) bool {
	port := explain.ParsePort(sg.to.Port)
	return port == 0 || len(s.Ports) == 0 ||
		slices.ContainsFunc(s.Ports, func(p model.Port) bool { return p.Port == port })
}

// recordMissingService stores in the result which Service fqdn would belong to. The caller can then check whether that
// Service may exist in a place that was not read, such as an unrendered chart.
func (sg suggester) recordMissingService(fqdn string) {
	short, ok := strings.CutSuffix(fqdn, ".svc."+sg.domain)
	labels := strings.Split(short, ".")
	if n := len(labels); ok && n >= 2 && sg.result.Fails() && sg.result.ObjectAtFault.Name == "" {
		sg.result.ObjectAtFault = explain.ServiceRef(model.ServiceName{Namespace: labels[n-1], Name: labels[n-2]})
	}
}

// reserveSearchBudget deducts the cost of searching a namespace for similar names from the limit that all searches
// share. It returns false if that limit is already used up.
func (sg suggester) reserveSearchBudget(namespace string) bool {
	if sg.SearchBudgetExhausted() {
		return false
	}

	services := slices.Collect(sg.Snapshot.ServicesInNamespace(namespace))
	namespaces := slices.Collect(sg.Snapshot.Namespaces())
	sg.ChargeSearchBudget(len(services) + len(namespaces)/10)
	return true
}

// suggestServices suggests existing Services in a namespace in place of the missing one. If a Service with a similar
// name has the requested port, the name counts as a typo (NameMistaken) rather than as missing.
func (sg suggester) suggestServices(namespace, intended string) {
	intended, _, _ = strings.Cut(intended, ".")
	var names, similar, longer []string
	for s := range sg.Snapshot.ServicesInNamespace(namespace) {
		name := s.Name.Name
		names = append(names, name)
		hasPort := explain.ParsePort(sg.to.Port) != 0 && sg.hasRequestedPort(s)
		// For "web", suggest "web-api". For "web-api", suggest "web" only if it has the requested port.
		if name != intended && (typo.ContainsWords(name, intended) || (hasPort && typo.ContainsWords(intended, name))) {
			similar = append(similar, name)
			if hasPort && sg.result.Code == model.NameMissing {
				sg.result.Code = model.NameMistaken
			}
		} else if name != intended && typo.Abbreviates(intended, name) && sg.hasRequestedPort(s) {
			longer = append(longer, name) // "cartservice" for "cart"
		}
	}

	if len(similar) == 0 && len(longer) > 0 {
		similar = longer
		sg.result.AbbreviatesService = explain.ParsePort(sg.to.Port) != 0
	}

	if len(similar) > 0 {
		closest := slices.MinFunc(similar, func(a, b string) int { return len(a) - len(b) })
		sg.result.SetRootCause(model.Finding{Fix: fmt.Sprintf("did you mean Service %s/%s?", namespace, closest)})
	} else if len(names) > 0 {
		fix := fmt.Sprintf("create the Service, or use one that namespace %s has: %s", namespace,
			explain.JoinFirstThree(names, ", "))
		sg.result.SetRootCause(model.Finding{Fix: fix})
	}
}

// explainMissingSubdomain explains why HOSTNAME.SUBDOMAIN does not resolve although a pod in the client's namespace has
// that hostname and subdomain. It returns false if there is no such pod.
func (sg suggester) explainMissingSubdomain() bool {
	name := sg.result.Lookup.Name
	_, subdomain, _ := strings.Cut(name, ".")
	if strings.Count(name, ".") != 1 || sg.from.Namespace == "" || sg.Snapshot.HasNamespace(subdomain) || sg.Pods == nil {
		return false
	}

	hasName := func(p model.Pod) bool { return p.Hostname+"."+p.Subdomain == name }
	if !slices.ContainsFunc(sg.Pods.PodsInNamespace(sg.from.Namespace), hasName) {
		return false
	}
	return sg.explainPodName(name + "." + sg.from.Namespace + ".svc." + sg.domain)
}

// failNameOutsideCluster fails the lookup of an external name that has no address.
func (sg suggester) failNameOutsideCluster(name string) {
	sg.noteLocalResolverUsed(name)
	if sg.upstreamErr != nil {
		sg.result.FailLookup(model.DNSUnavailable, "the upstream servers do not answer for %s: %v", name, sg.upstreamErr)
		if !sg.APIOnly {
			sg.result.Advise("check the nameservers in this machine's /etc/resolv.conf, because the cluster's DNS uses them")
		}
		return
	}

	sg.result.FailLookup(model.NameOutside, "neither the cluster's DNS nor the upstream servers know %s", name)
	if sg.to.URL != nil { // the name may be the host of an Ingress that no controller serves
		sg.result.Advice = append(sg.result.Advice, sg.RoutePlan("").Explain(name, "/", sg.to.UsesTLS()).Advice...)
	}
	sg.result.Advise("check the spelling; names in the cluster are SERVICE.NAMESPACE")
}

// intendedName returns the fully qualified name that the user most likely meant. "web" is a Service in the client's
// namespace, and "web.shop" is a Service in namespace shop. But if the client's namespace has a Service db, "db-0.db"
// is one of its pods.
func (sg suggester) intendedName(steps []explain.LookupStep) string {
	requested := strings.TrimSuffix(sg.to.Name, ".")
	labels := strings.Split(requested, ".")
	names := make([]string, len(steps))
	for i, s := range steps {
		names[i] = s.Name
	}

	if strings.HasSuffix(requested, ".pod."+sg.domain) || strings.HasSuffix(requested, ".svc."+sg.domain) {
		return requested
	}
	lastLabelAsService := model.ServiceName{Namespace: sg.from.Namespace, Name: labels[len(labels)-1]}
	// For HOST.SERVICE, use names[0], which has the client's own namespace appended.
	if len(labels) > 1 && sg.Snapshot.Service(lastLabelAsService) != nil {
		return names[0]
	}

	// The user may have left out the domain, or also .svc.
	for _, suffix := range []string{"", "." + sg.domain, ".svc." + sg.domain} {
		if name := requested + suffix; slices.Contains(names, name) && sg.isServiceName(name) {
			return name
		}
	}
	return names[0]
}

// isServiceName reports whether a name has the form SERVICE.NAMESPACE.svc.DOMAIN, or lies below such a name.
func (sg suggester) isServiceName(name string) bool {
	short, ok := strings.CutSuffix(name, ".svc."+sg.domain)
	return ok && strings.Contains(short, ".")
}

// explainCommonMistake explains a name with a well-known mistake: the name of a container or a node, the wrong cluster
// domain, .pod instead of .svc, or a missing .svc. It returns false for other names.
func (sg suggester) explainCommonMistake() bool {
	name := sg.result.Lookup.Name
	svcSuffix := ".svc." + sg.domain
	p := sg.from.Pod
	isContainer := p != nil && slices.Contains(p.Containers, name)
	if isContainer && sg.ServiceByFQDN(name+"."+p.Namespace+svcSuffix) == nil {
		sg.result.FailLookup(model.NameMistaken,
			"%s is a container of the client's own pod, and containers have no names in DNS",
			name)
		sg.result.Advise("connect to localhost: the containers of a pod share its network")
		return true
	}

	n := sg.Snapshot.NodeByName(name)
	if n != nil && !sg.FromManifests && sg.ServiceByFQDN(name+"."+sg.from.Namespace+svcSuffix) == nil {
		sg.result.FailLookup(model.NameMistaken,
			"%s is the name of a node, and the cluster's DNS does not know the names of nodes",
			name)
		sg.result.Advise("connect to the node's address%s; a pod gets that of its own node from the field status.hostIP",
			model.PrefixIfNotEmpty(" ", explain.SummarizeAddrs(n.Addrs)))
		return true
	}

	var short, reason string
	if before, domain, ok := strings.Cut(name, ".svc."); ok && domain != sg.domain {
		short = before
		reason = fmt.Sprintf("the domain of this cluster is %s, not %s", sg.domain, domain)
	} else if before, ok := strings.CutSuffix(name, ".pod."+sg.domain); ok {
		short = before
		reason = "the names below .pod are only addresses with dashes; other names are below .svc"
	} else if before, ok := strings.CutSuffix(name, "."+sg.domain); ok && !strings.HasSuffix(name, svcSuffix) {
		short = before
		reason = "the name lacks .svc between the namespace and the cluster's domain"
	} else {
		return false
	}

	// If the corrected name does not exist either, the user may have meant a pod.
	corrected := short + svcSuffix
	if sg.ServiceByFQDN(corrected) == nil && len(sg.queryClusterDNS(corrected).Addrs) == 0 {
		return sg.IsNamespaceVisible(sg.NamespaceFromFQDN(corrected)) && sg.explainPodName(corrected)
	}

	sg.result.FailLookup(model.NameMistaken, "%s", reason)
	sg.result.Advise("ask for %s", corrected)
	return true
}

// explainPodName explains an unresolved name that refers to a pod or a workload instead of a Service. It returns false
// for other names. name must be fully qualified, below .svc.DOMAIN.
func (sg suggester) explainPodName(name string) bool {
	short, _ := strings.CutSuffix(name, ".svc."+sg.domain)
	labels := strings.Split(short, ".")
	// The name must be HOST.NAMESPACE or HOST.SERVICE.NAMESPACE.
	if sg.Pods == nil || short == name || len(labels) < 2 || len(labels) > 3 {
		return false
	}

	namespace, host := labels[len(labels)-1], labels[0]
	if (len(labels) == 2 && sg.ServiceByFQDN(name) != nil) || !sg.Snapshot.HasNamespace(namespace) {
		return false
	}

	pods := sg.Pods.PodsInNamespace(namespace)
	sg.ChargeSearchBudget(len(pods))
	for _, p := range pods {
		// Owner has the form "KIND NAME".
		_, workload, _ := strings.Cut(p.Owner, " ")
		switch {
		case p.Name == host || p.Hostname == host:
			return sg.explainPodHostname(p, host, labels[1:len(labels)-1])
		case workload == host && len(labels) == 2:
			sg.result.FailLookup(model.NameMistaken, "%s is the name of a %s, and only Services have names in DNS", host,
				strings.Fields(p.Owner)[0])
			sg.suggestServicesForPod(p)
			return true
		}
	}
	return false
}

// explainPodHostname explains why pod p has no DNS record under the requested name, and suggests one that works.
// serviceLabels is [SERVICE] for a name HOST.SERVICE.NAMESPACE, and empty for HOST.NAMESPACE. It returns false if it
// finds no reason.
func (sg suggester) explainPodHostname(p model.Pod, host string, serviceLabels []string) bool {
	field := "the subdomain of the pod"
	stateful := strings.HasPrefix(p.Owner, "StatefulSet ")
	if stateful {
		field = "serviceName of " + p.Owner
	}

	s := sg.Snapshot.Service(model.ServiceName{Namespace: p.Namespace, Name: p.Subdomain})
	hasDNSName := s != nil && p.Hostname != "" && s.Selector != "" && p.Matches(s.Selector)
	switch {
	case len(serviceLabels) == 0 && host != p.Name:
		sg.result.FailLookup(model.NameMistaken,
			"%s is the hostname of pod %s, and a pod has a name in DNS only below a Service",
			host, p.Name)
	case len(serviceLabels) == 0:
		sg.result.FailLookup(model.NameMistaken, "%s is the name of a pod, and a pod has a name in DNS only below a Service",
			p.Name)
	case p.Hostname == "" || p.Subdomain == "":
		sg.result.FailLookup(model.NameMistaken,
			"pod %s has no name below Service %s, because it lacks a hostname or a subdomain",
			p.Name, serviceLabels[0])
		if stateful {
			sg.result.Advise("create %s again, with `serviceName: %s`", p.Owner, serviceLabels[0])
		}
		sg.result.Advise("use a StatefulSet with `serviceName: %s`, or set hostname and `subdomain: %[1]s` in the pod",
			serviceLabels[0])
	case p.Subdomain != serviceLabels[0]:
		sg.result.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because %s is %q",
			p.Name, serviceLabels[0], field,
			p.Subdomain)
		if !hasDNSName {
			sg.result.Advise("change %s to %q, which needs new pods, or create a headless Service %s for them",
				field, serviceLabels[0],
				p.Subdomain)
		}
	case s == nil:
		sg.result.FailLookup(model.NameMistaken,
			"%s is %q, but there is no Service %s/%[2]s", field, p.Subdomain, p.Namespace)
		sg.result.Advise("create it, with `clusterIP: None` and a selector for the pods")
	case !hasDNSName && s.Selector != "":
		sg.result.FailLookup(model.NameMistaken, "pod %s has no name below Service %s, because selector %s does not match it",
			p.Name, s.Name, s.Selector)
		sg.result.Advise("change the selector, or the labels of the pod")
	case p.NotReadyReason != "" && !s.PublishNotReady:
		sg.result.FailLookup(model.NoEndpoints, "pod %s has no name below Service %s while it is not ready: %s",
			p.Name, s.Name,
			p.NotReadyReason)
		sg.result.Advise("set publishNotReadyAddresses: true if the name must resolve before the pod is ready")
		return true
	default:
		return false
	}

	if hasDNSName {
		sg.result.Advise("ask for %s.%s", p.Hostname, sg.ServiceFQDN(s.Name))
	} else if len(serviceLabels) == 0 {
		sg.suggestServicesForPod(p)
		if p.Subdomain == "" {
			sg.result.Advise("for the name HOSTNAME.SUBDOMAIN, set `hostname` and `subdomain` in the pod, and create a " +
				"headless Service with the name of the subdomain")
		}
	}
	return true
}

// suggestServicesForPod names the Services through which a pod can be reached. If there is none, it says how to create
// one.
func (sg suggester) suggestServicesForPod(p model.Pod) {
	adviceBefore := len(sg.result.Advice)
	for s := range sg.Snapshot.ServicesInNamespace(p.Namespace) {
		switch {
		case s.Selector == "" || !p.Matches(s.Selector) || len(sg.result.Advice) >= explain.MaxAdvice:
		case s.Headless && p.Subdomain == "" && p.Owner == "":
			sg.result.Advise("set `hostname: %s` and `subdomain: %s` in the pod, and ask for %[1]s.%[3]s", p.Name, s.Name.Name,
				sg.ServiceFQDN(s.Name))
		default:
			sg.result.Advise("Service %s selects it: ask for %s", s.Name, sg.ServiceFQDN(s.Name))
		}
	}

	if len(sg.result.Advice) == adviceBefore {
		object := "pod " + p.Name // kubectl expose supports neither StatefulSets nor DaemonSets
		if name, ok := strings.CutPrefix(p.Owner, "Deployment "); ok {
			object = "deployment " + name
		}
		port := "PORT"
		if explain.ParsePort(sg.to.Port) != 0 {
			port = sg.to.Port
		}
		if sg.to.Protocol != model.TCP {
			port += " --protocol " + strings.ToUpper(sg.to.Protocol.String())
		}
		sg.result.Advise("create a Service: `kubectl -n %s expose %s --port %s`", p.Namespace, object, port)
	}
}
