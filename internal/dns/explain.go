package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/typo"
)

// Explanation says why a fully qualified name has no address, and which name may be meant.
type Explanation struct {
	Text   string
	Advice []string
	// MissingService is the Service that would have the name; zero if it exists, or if the name has another form.
	MissingService model.ServiceName
	// SimilarServices has the Services that Advice suggests in place of Missing.
	SimilarServices []*model.Service
}

// Explain says why a name has no address in s; ok is false when it has one, or when it is not in an own zone. It is
// pure. It goes over all namespaces, so it is only for questions of users.
func Explain(s *model.Snapshot, z Zone, name string) (r Explanation, ok bool) {
	wz, err := newZone(z)
	if err != nil {
		return r, false
	}
	return explainName(s, wz, name, 0)
}

func explainName(s *model.Snapshot, z *zone, name string, aliasDepth int) (r Explanation, ok bool) {
	wire, valid := ParseName(name)
	if !valid {
		return Explanation{Text: fmt.Sprintf("%q is not a domain name: a label is empty or longer than 63 bytes", name)}, true
	}

	name = strings.TrimSuffix(formatName(wire), ".")
	domain := z.matchWireDomain(wire)
	prefix, inDomain := strings.CutSuffix("."+name, "."+strings.TrimSuffix(formatName(domain), "."))
	if aliasDepth > 0 && domain != z.domain && !strings.HasSuffix(prefix, ".svc") {
		return r, false // a further domain may share its other names with an upstream, by fallthrough
	}
	if !inDomain {
		return r, false
	}

	x := explainer{
		snapshot:        s,
		zone:            z,
		domain:          domain,
		name:            name,
		clusterWireName: strings.TrimSuffix(wire, domain) + z.domain,
		aliasDepth:      aliasDepth,
	}
	if prefix != "" {
		x.labels = strings.Split(prefix[1:], ".")
	}

	x.run()
	return x.result, x.result.Text != ""
}

const maxAdvice = 3

type explainer struct {
	snapshot        *model.Snapshot
	zone            *zone
	domain          string // wire name of the domain that has the name
	name            string
	clusterWireName string   // moved to the cluster domain
	labels          []string // below the domain
	aliasDepth      int      // followed so far
	result          Explanation
}

func (x *explainer) setReason(format string, args ...any) {
	x.result.Text = fmt.Sprintf(format, args...)
}

func (x *explainer) addAdvice(format string, args ...any) {
	if len(x.result.Advice) < maxAdvice {
		x.result.Advice = append(x.result.Advice, fmt.Sprintf(format, args...))
	}
}

// qualify is a name below the domain.
func (x *explainer) qualify(labels ...string) string {
	return strings.Join(labels, ".") + "." + strings.TrimSuffix(formatName(x.domain), ".")
}

func (x *explainer) run() {
	n := len(x.labels)
	if n == 0 {
		x.setReason("%s is the cluster's domain itself and has no address", x.name)
		return
	}

	kind := x.labels[n-1]
	switch {
	case kind != "svc" && kind != "pod":
		x.setReason("the names of the cluster are SERVICE.NAMESPACE.%s", x.qualify("svc"))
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

func (x *explainer) explainMissingNamespace(ns string) {
	n := len(x.labels)
	for other := range x.snapshot.Namespaces() {
		if n == 2 && x.snapshot.Service(model.ServiceName{Namespace: other, Name: ns}) != nil {
			x.setReason("the name lacks the namespace between the Service and %q", x.labels[1])
			x.addAdvice("did you mean %s?", x.qualify(ns, other, "svc"))
			return
		}
	}

	x.setReason("there is no namespace %q", ns)
	if n >= 3 {
		x.result.MissingService = model.ServiceName{Namespace: ns, Name: x.labels[n-3]}
	}
	if n >= 3 && x.snapshot.Service(model.ServiceName{Namespace: x.labels[n-3], Name: ns}) != nil {
		x.addAdvice("the Service comes first: %s", x.qualify(ns, x.labels[n-3], "svc"))
	}

	for other := range x.snapshot.Namespaces() {
		if typo.IsSimilar(other, ns) {
			x.addAdvice("did you mean namespace %s?", other)
		}
	}
}

func (x *explainer) explainPodName() {
	label := x.labels[len(x.labels)-3]
	if _, ok := parseDashedLabel([]byte(label)); !ok || len(x.labels) > 3 {
		x.setReason("names of pods are their addresses with dashes, as in %s",
			x.qualify("10-244-1-5", x.labels[len(x.labels)-2], "pod"))
		x.addAdvice("a pod has a name of its own below a headless Service: set its hostname and subdomain, or use a StatefulSet")
	}
}

func (x *explainer) explainServiceName(name model.ServiceName) {
	svc := x.snapshot.Service(name)
	if svc == nil {
		x.explainMissingService(name)
		return
	}

	subLabels := x.labels[:len(x.labels)-3]
	records := x.zone.recordsOf(svc, nil)
	var own nameRecords
	if i := slices.IndexFunc(records.names, func(k nameRecords) bool { return k.name == x.clusterWireName }); i >= 0 {
		own = records.names[i]
	}

	switch {
	case len(own.items) > 0:
	case slices.ContainsFunc(records.ptrs, func(p ptrRecord) bool { return p.dashed && p.target == x.clusterWireName }):
	case own.cname != "":
		x.explainExternalName(name, strings.TrimSuffix(formatName(own.cname), "."))
	case svc.Type == model.TypeExternalName && len(subLabels) > 0:
		x.setReason("Service %s is an alias (ExternalName): there are no names below it", name)
	case svc.Type == model.TypeExternalName:
		x.setReason("the externalName of Service %s, %q, is an address: DNS has aliases to names only", name, svc.ExternalName)
		x.addAdvice("use a Service without a selector and an EndpointSlice with the address")
	case svc.Headless && len(records.names) == 0:
		x.explainNoEndpoints(svc)
	case len(subLabels) == 1:
		x.explainMissingEndpoint(svc, subLabels[0])
	default:
		x.explainMissingPort(svc, subLabels)
	}
}

// explainExternalName follows an ExternalName. A target outside the cluster is left to the upstreams.
func (x *explainer) explainExternalName(name model.ServiceName, target string) {
	if x.aliasDepth >= maxCNAMEChain {
		x.setReason("the aliases from Service %s lead in a circle", name)
		return
	}
	if r, ok := explainName(x.snapshot, x.zone, target, x.aliasDepth+1); ok {
		x.setReason("Service %s is an alias of %s, and %s", name, target, r.Text)
		x.result.Advice = r.Advice
		x.result.MissingService = r.MissingService
		x.result.SimilarServices = r.SimilarServices
	}
}

func (x *explainer) explainMissingService(name model.ServiceName) {
	x.setReason("there is no Service %s", name)
	subLabels := slices.Clip(x.labels[:len(x.labels)-3]) // such as the name of a pod
	x.result.MissingService = name
	for namespace := range x.snapshot.Namespaces() {
		svc := x.snapshot.Service(model.ServiceName{Namespace: namespace, Name: name.Name})
		if svc == nil {
			continue
		}
		x.result.SimilarServices = append(x.result.SimilarServices, svc)
		if len(x.result.Advice) == 0 {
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
	notReady := 0
	seen := map[netip.Addr]bool{}
	for b := range svc.AllBackends() {
		if !seen[b.Addr.Addr()] {
			notReady++
		}
		seen[b.Addr.Addr()] = true
	}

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
