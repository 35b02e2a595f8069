package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/typo"
)

// Explanation says why a fully qualified name has no address, and suggests names that the user may have meant.
type Explanation struct {
	Text   string
	Advice []string
	// MissingService is the Service that the name refers to, if that Service does not exist. Otherwise it is zero.
	MissingService model.ServiceName
	// SimilarServices lists the Services that Advice suggests instead of MissingService.
	SimilarServices []*model.Service
}

// Explain returns the reason why a name has no address in s. ok is false if the name has an address, or is outside the
// cluster's domains. Explain has no side effects. It scans all namespaces, so it is meant for diagnostics and not for
// serving queries.
func Explain(s *model.Snapshot, z Zone, name string) (r Explanation, ok bool) {
	wireZone, err := newZone(z)
	if err != nil {
		return r, false
	}
	return explainName(s, wireZone, name, 0)
}

// explainName implements Explain. externalNameHops is the number of ExternalName Services that were followed to reach
// name.
func explainName(s *model.Snapshot, z *zone, name string, externalNameHops int) (Explanation, bool) {
	wire, valid := ParseName(name)
	if !valid {
		return Explanation{Text: fmt.Sprintf("%q is not a domain name: a label is empty or longer than 63 bytes", name)}, true
	}

	name = strings.TrimSuffix(formatName(wire), ".")
	domain := z.matchWireDomain(wire)
	suffix := "." + strings.TrimSuffix(formatName(domain), ".")
	prefix, inDomain := strings.CutSuffix("."+name, suffix)

	// Do not explain an ExternalName's target that is in an extra domain but not under "svc". With the Corefile's
	// fallthrough option, an upstream may resolve that name.
	mayFallThrough := externalNameHops > 0 && domain != z.domain && !strings.HasSuffix(prefix, ".svc")
	if mayFallThrough || !inDomain {
		return Explanation{}, false
	}

	x := explainer{
		snapshot:         s,
		zone:             z,
		domain:           domain,
		name:             name,
		clusterWireName:  strings.TrimSuffix(wire, domain) + z.domain,
		externalNameHops: externalNameHops,
	}
	if prefix != "" {
		x.labels = strings.Split(prefix[1:], ".")
	}

	x.run()
	return x.result, x.result.Text != ""
}

// maxAdvice limits the number of suggestions in an Explanation.
const maxAdvice = 3

// explainer builds the Explanation of one name.
type explainer struct {
	snapshot         *model.Snapshot
	zone             *zone
	domain           string   // wire name of the domain that contains the name
	name             string   // the name as text, without the final dot
	clusterWireName  string   // the name in wire format, with domain replaced by the cluster domain
	labels           []string // the labels of the name below domain
	externalNameHops int      // number of ExternalName Services followed so far
	result           Explanation
}

func (x *explainer) setReason(format string, args ...any) {
	x.result.Text = fmt.Sprintf(format, args...)
}

func (x *explainer) addAdvice(format string, args ...any) {
	if len(x.result.Advice) < maxAdvice {
		x.result.Advice = append(x.result.Advice, fmt.Sprintf(format, args...))
	}
}

// qualify joins labels and appends the domain of the name that is being explained.
func (x *explainer) qualify(labels ...string) string {
	return strings.Join(labels, ".") + "." + strings.TrimSuffix(formatName(x.domain), ".")
}

// run fills in x.result. It leaves the text empty if it finds nothing wrong with the name.
func (x *explainer) run() {
	n := len(x.labels)
	if n == 0 {
		x.setReason("%s is the cluster's domain itself and has no address", x.name)
		return
	}

	// Check the labels from right to left. They should be SERVICE.NAMESPACE.svc or ADDRESS.NAMESPACE.pod.
	kind := x.labels[n-1]
	switch {
	case kind != "svc" && kind != "pod":
		x.setReason("the names of the cluster are SERVICE.NAMESPACE.%s", x.qualify("svc"))
		// The user may have left out "svc".
		if n == 2 && x.snapshot.Service(model.ServiceName{Namespace: x.labels[1], Name: x.labels[0]}) != nil {
			x.addAdvice("did you mean %s?", x.qualify(x.labels[0], x.labels[1], "svc"))
		}
	case n == 1:
		x.setReason("%s is where the names of the cluster begin and has no address", x.name)
	case !x.snapshot.HasNamespace(x.labels[n-2]):
		x.explainMissingNamespace(x.labels[n-2])
	case n == 2:
		x.setReason("%s stands for a namespace and has no address", x.name)
	case kind == "pod":
		x.explainPodName()
	default:
		x.explainServiceName(model.ServiceName{Namespace: x.labels[n-2], Name: x.labels[n-3]})
	}
}

// explainMissingNamespace explains a name whose namespace does not exist. It checks whether the user left out the
// namespace, swapped it with the Service, or misspelled it.
func (x *explainer) explainMissingNamespace(ns string) {
	// The user may have written SERVICE.svc without a namespace. Look for a Service named ns in all namespaces.
	n := len(x.labels)
	for existing := range x.snapshot.Namespaces() {
		if n == 2 && x.snapshot.Service(model.ServiceName{Namespace: existing, Name: ns}) != nil {
			x.setReason("the name lacks the namespace between the Service and %q", x.labels[1])
			x.addAdvice("did you mean %s?", x.qualify(ns, existing, "svc"))
			return
		}
	}

	x.setReason("there is no namespace %q", ns)
	// The user may have swapped the labels, and written NAMESPACE.SERVICE.svc.
	if n >= 3 {
		service := x.labels[n-3]
		x.result.MissingService = model.ServiceName{Namespace: ns, Name: service}

		swapped := model.ServiceName{Namespace: service, Name: ns}
		if x.snapshot.Service(swapped) != nil {
			x.addAdvice("the Service comes first: %s", x.qualify(ns, service, "svc"))
		}
	}

	for existing := range x.snapshot.Namespaces() {
		if typo.IsSimilar(existing, ns) {
			x.addAdvice("did you mean namespace %s?", existing)
		}
	}
}

// explainPodName explains a name below NAMESPACE.pod that is not a dashed address.
func (x *explainer) explainPodName() {
	label := x.labels[len(x.labels)-3]
	if _, ok := parseDashedLabel([]byte(label)); !ok || len(x.labels) > 3 {
		x.setReason("names of pods are their addresses with dashes, as in %s",
			x.qualify("10-244-1-5", x.labels[len(x.labels)-2], "pod"))
		x.addAdvice(
			"a pod has a name of its own below a headless Service: set its hostname and subdomain, or use a StatefulSet")
	}
}

// explainServiceName explains the name of a Service, or a name below it.
func (x *explainer) explainServiceName(name model.ServiceName) {
	svc := x.snapshot.Service(name)
	if svc == nil {
		x.explainMissingService(name)
		return
	}

	// Compute the Service's records and look for the name. Dashed names such as 10-244-1-5.SERVICE appear only as the
	// targets of PTR records.
	records := x.zone.recordsOf(svc, nil)
	var match nameRecords
	if i := slices.IndexFunc(records.names, func(n nameRecords) bool { return n.name == x.clusterWireName }); i >= 0 {
		match = records.names[i]
	}
	isDashedName := func(p ptrRecord) bool { return p.isDashed && p.target == x.clusterWireName }
	if len(match.addrRecords) > 0 || slices.ContainsFunc(records.ptrs, isDashedName) {
		return // the name has an address
	}

	subLabels := x.labels[:len(x.labels)-3] // the labels in front of SERVICE.NAMESPACE.svc
	switch {
	case match.cname != "":
		x.explainExternalName(name, strings.TrimSuffix(formatName(match.cname), "."))
	case svc.Type == model.TypeExternalName && len(subLabels) > 0:
		x.setReason("Service %s is an alias (ExternalName): there are no names below it", name)
	case svc.Type == model.TypeExternalName: // externalName is an IP address, so the Service has no CNAME
		x.setReason("the externalName of Service %s, %q, is an address: DNS has aliases to names only",
			name, svc.ExternalName)
		x.addAdvice("use a Service without a selector and an EndpointSlice with the address")
	case svc.Headless && len(records.names) == 0:
		x.explainNoEndpoints(svc)
	case len(subLabels) == 1:
		x.explainMissingEndpoint(svc, subLabels[0])
	default:
		x.explainMissingPort(svc, subLabels)
	}
}

// explainExternalName explains why the target of an ExternalName Service has no address. Targets outside the cluster
// are not checked, because upstreams resolve them.
func (x *explainer) explainExternalName(name model.ServiceName, target string) {
	if x.externalNameHops >= maxCNAMEChain {
		x.setReason("the aliases from Service %s lead in a circle", name)
		return
	}
	if r, ok := explainName(x.snapshot, x.zone, target, x.externalNameHops+1); ok {
		x.setReason("Service %s is an alias of %s, and %s", name, target, r.Text)
		x.result.Advice = r.Advice
		x.result.MissingService = r.MissingService
		x.result.SimilarServices = r.SimilarServices
	}
}

// explainMissingService suggests Services with the same name in other namespaces, and Services with a similar name in
// the same namespace.
func (x *explainer) explainMissingService(name model.ServiceName) {
	x.setReason("there is no Service %s", name)
	x.result.MissingService = name
	subLabels := slices.Clip(x.labels[:len(x.labels)-3]) // for example, the hostname of a pod

	for namespace := range x.snapshot.Namespaces() {
		svc := x.snapshot.Service(model.ServiceName{Namespace: namespace, Name: name.Name})
		if svc == nil {
			continue
		}
		x.result.SimilarServices = append(x.result.SimilarServices, svc)
		if len(x.result.Advice) == 0 { // mention only the first matching namespace in the reason
			x.setReason("Service %s exists in namespace %s, not in %s", name.Name, namespace, name.Namespace)
		}
		x.addAdvice("ask for %s", x.qualify(append(subLabels, name.Name, namespace, "svc")...))
	}

	for svc := range x.snapshot.ServicesInNamespace(name.Namespace) {
		if typo.IsSimilar(svc.Name.Name, name.Name) {
			x.result.SimilarServices = append(x.result.SimilarServices, svc)
			x.addAdvice("did you mean %s?", x.qualify(append(subLabels, svc.Name.Name, name.Namespace, "svc")...))
		}
	}
}

// explainNoEndpoints explains that the name of a headless Service does not exist while no pod is ready (coredns#6210).
func (x *explainer) explainNoEndpoints(svc *model.Service) {
	// Count distinct addresses, because an endpoint is listed once for each port.
	addrs := map[netip.Addr]bool{}
	for backend := range svc.AllBackends() {
		addrs[backend.Addr.Addr()] = true
	}
	notReady := len(addrs)

	switch {
	case notReady > 0:
		x.setReason("headless Service %s has no ready endpoint: %d not ready", svc.Name, notReady)
		x.addAdvice("publishNotReadyAddresses: true names endpoints before they are ready")
	case svc.Selector == "":
		x.setReason("headless Service %s has no endpoint and no selector: it needs an EndpointSlice", svc.Name)
	default:
		x.setReason("headless Service %s has no endpoint, by selector %s", svc.Name, svc.Selector)
	}
}

// explainMissingEndpoint explains why no ready endpoint of svc has the name label. It points out a matching endpoint
// that is not ready, or else suggests similar hostnames.
func (x *explainer) explainMissingEndpoint(svc *model.Service, label string) {
	x.setReason("no ready endpoint of Service %s is called %q", svc.Name, label)

	for b := range svc.AllBackends() {
		if !b.Ready && (b.Hostname == label || dashedLabel(b.Addr.Addr()) == label) {
			x.addAdvice("%s is there, and is not ready", b.Addr.Addr())
			return
		}
	}

	for b := range svc.AllBackends() {
		if b.Ready && typo.IsSimilar(b.Hostname, label) {
			x.addAdvice("did you mean %s?", b.Hostname)
		}
	}
}

// explainMissingPort explains an SRV name that matches no port of svc, and lists the named ports.
func (x *explainer) explainMissingPort(svc *model.Service, subLabels []string) {
	x.setReason("Service %s has no port called %s", svc.Name, strings.Join(subLabels, "."))
	for _, p := range svc.Ports {
		if p.Name != "" {
			x.addAdvice("it has _%s._%s", p.Name, p.Protocol)
		}
	}
	if len(x.result.Advice) == 0 {
		x.addAdvice("its ports have no names")
	}
}
