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
	return explain(s, wz, name, 0)
}

func explain(s *model.Snapshot, z *zone, name string, aliases int) (r Explanation, ok bool) {
	wire, valid := ParseName(name)
	if !valid {
		return Explanation{Text: fmt.Sprintf("%q is not a domain name: a label is empty or longer than 63 bytes", name)}, true
	}

	name = strings.TrimSuffix(text(wire), ".")
	domain := z.domainOf(wire)
	front, own := strings.CutSuffix("."+name, "."+strings.TrimSuffix(text(domain), "."))
	if aliases > 0 && domain != z.domain && !strings.HasSuffix(front, ".svc") {
		return r, false // a further domain may share its other names with an upstream, by fallthrough
	}
	if !own {
		return r, false
	}

	x := explaining{
		s:       s,
		zone:    z,
		domain:  domain,
		name:    name,
		wire:    strings.TrimSuffix(wire, domain) + z.domain,
		aliases: aliases,
	}
	if front != "" {
		x.labels = strings.Split(front[1:], ".")
	}

	x.explain()
	return x.r, x.r.Text != ""
}

const maxAdvice = 3

type explaining struct {
	s       *model.Snapshot
	zone    *zone
	domain  string // wire name of the domain that has the name
	name    string
	wire    string   // moved to the cluster domain
	labels  []string // below the domain
	aliases int      // followed so far
	r       Explanation
}

func (x *explaining) because(format string, v ...any) { x.r.Text = fmt.Sprintf(format, v...) }

func (x *explaining) advise(format string, v ...any) {
	if len(x.r.Advice) < maxAdvice {
		x.r.Advice = append(x.r.Advice, fmt.Sprintf(format, v...))
	}
}

// full is a name below the domain.
func (x *explaining) full(labels ...string) string {
	return strings.Join(labels, ".") + "." + strings.TrimSuffix(text(x.domain), ".")
}

func (x *explaining) explain() {
	n := len(x.labels)
	if n == 0 {
		x.because("%s is the cluster's domain itself and has no address", x.name)
		return
	}

	kind := x.labels[n-1]
	switch {
	case kind != "svc" && kind != "pod":
		x.because("the names of the cluster are SERVICE.NAMESPACE.%s", x.full("svc"))
		if n == 2 && x.s.Service(model.ServiceName{Namespace: x.labels[1], Name: x.labels[0]}) != nil {
			x.advise("did you mean %s?", x.full(x.labels[0], x.labels[1], "svc"))
		}
	case n == 1:
		x.because("%s is where the names of the cluster begin and has no address", x.name)
	case !x.s.HasNamespace(x.labels[n-2]):
		x.noNamespace(x.labels[n-2])
	case n == 2:
		x.because("%s stands for a namespace and has no address", x.name)
	case kind == "pod":
		x.pod()
	default:
		x.service(model.ServiceName{Namespace: x.labels[n-2], Name: x.labels[n-3]})
	}
}

func (x *explaining) noNamespace(ns string) {
	n := len(x.labels)
	for other := range x.s.Namespaces() {
		if n == 2 && x.s.Service(model.ServiceName{Namespace: other, Name: ns}) != nil {
			x.because("the name lacks the namespace between the Service and %q", x.labels[1])
			x.advise("did you mean %s?", x.full(ns, other, "svc"))
			return
		}
	}

	x.because("there is no namespace %q", ns)
	if n >= 3 {
		x.r.MissingService = model.ServiceName{Namespace: ns, Name: x.labels[n-3]}
	}
	if n >= 3 && x.s.Service(model.ServiceName{Namespace: x.labels[n-3], Name: ns}) != nil {
		x.advise("the Service comes first: %s", x.full(ns, x.labels[n-3], "svc"))
	}

	for other := range x.s.Namespaces() {
		if typo.IsSimilar(other, ns) {
			x.advise("did you mean namespace %s?", other)
		}
	}
}

func (x *explaining) pod() {
	label := x.labels[len(x.labels)-3]
	if _, ok := undash([]byte(label)); !ok || len(x.labels) > 3 {
		x.because("names of pods are their addresses with dashes, as in %s",
			x.full("10-244-1-5", x.labels[len(x.labels)-2], "pod"))
		x.advise("a pod has a name of its own below a headless Service: set its hostname and subdomain, or use a StatefulSet")
	}
}

func (x *explaining) service(n model.ServiceName) {
	s := x.s.Service(n)
	if s == nil {
		x.noService(n)
		return
	}

	below := x.labels[:len(x.labels)-3]
	r := x.zone.recordsOf(s, nil)
	var here named
	if i := slices.IndexFunc(r.names, func(k named) bool { return k.name == x.wire }); i >= 0 {
		here = r.names[i]
	}

	switch {
	case len(here.items) > 0:
	case slices.ContainsFunc(r.pointers, func(p pointer) bool { return p.dashed && p.target == x.wire }):
	case here.target != "":
		x.alias(n, strings.TrimSuffix(text(here.target), "."))
	case s.Type == model.TypeExternalName && len(below) > 0:
		x.because("Service %s is an alias (ExternalName): there are no names below it", n)
	case s.Type == model.TypeExternalName:
		x.because("the externalName of Service %s, %q, is an address: DNS has aliases to names only", n, s.ExternalName)
		x.advise("use a Service without a selector and an EndpointSlice with the address")
	case s.Headless && len(r.names) == 0:
		x.noEndpoints(s)
	case len(below) == 1:
		x.endpoint(s, below[0])
	default:
		x.port(s, below)
	}
}

// alias follows an ExternalName. A target outside the cluster is left to the upstreams.
func (x *explaining) alias(n model.ServiceName, target string) {
	if x.aliases >= maxChain {
		x.because("the aliases from Service %s lead in a circle", n)
		return
	}
	if r, ok := explain(x.s, x.zone, target, x.aliases+1); ok {
		x.because("Service %s is an alias of %s, and %s", n, target, r.Text)
		x.r.Advice = r.Advice
		x.r.MissingService = r.MissingService
		x.r.SimilarServices = r.SimilarServices
	}
}

func (x *explaining) noService(n model.ServiceName) {
	x.because("there is no Service %s", n)
	below := slices.Clip(x.labels[:len(x.labels)-3]) // such as the name of a pod
	x.r.MissingService = n
	for namespace := range x.s.Namespaces() {
		s := x.s.Service(model.ServiceName{Namespace: namespace, Name: n.Name})
		if s == nil {
			continue
		}
		x.r.SimilarServices = append(x.r.SimilarServices, s)
		if len(x.r.Advice) == 0 {
			x.because("Service %s exists in namespace %s, not in %s", n.Name, namespace, n.Namespace)
		}
		x.advise("ask for %s", x.full(append(below, n.Name, namespace, "svc")...))
	}

	for s := range x.s.ServicesInNamespace(n.Namespace) {
		if typo.IsSimilar(s.Name.Name, n.Name) {
			x.r.SimilarServices = append(x.r.SimilarServices, s)
			x.advise("did you mean %s?", x.full(append(below, s.Name.Name, n.Namespace, "svc")...))
		}
	}
}

// noEndpoints explains that the name of a headless Service does not exist while no pod is ready (coredns#6210).
func (x *explaining) noEndpoints(s *model.Service) {
	n := 0
	seen := map[netip.Addr]bool{}
	for b := range s.AllBackends() {
		if !seen[b.Addr.Addr()] {
			n++
		}
		seen[b.Addr.Addr()] = true
	}

	switch {
	case n > 0:
		x.because("headless Service %s has no ready endpoint: %d not ready", s.Name, n)
		x.advise("publishNotReadyAddresses: true names endpoints before they are ready")
	case s.Selector == "":
		x.because("headless Service %s has no endpoint and no selector: it needs an EndpointSlice", s.Name)
	default:
		x.because("headless Service %s has no endpoint, by selector %s", s.Name, s.Selector)
	}
}

func (x *explaining) endpoint(s *model.Service, label string) {
	x.because("no ready endpoint of Service %s is called %q", s.Name, label)
	for b := range s.AllBackends() {
		if !b.Ready && (b.Hostname == label || dashes(b.Addr.Addr()) == label) {
			x.advise("%s is there, and is not ready", b.Addr.Addr())
			return
		}
	}
	for b := range s.AllBackends() {
		if b.Ready && typo.IsSimilar(b.Hostname, label) {
			x.advise("did you mean %s?", b.Hostname)
		}
	}
}

func (x *explaining) port(s *model.Service, below []string) {
	x.because("Service %s has no port called %s", s.Name, strings.Join(below, "."))
	for _, p := range s.Ports {
		if p.Name != "" {
			x.advise("it has _%s._%s", p.Name, p.Protocol)
		}
	}
	if len(x.r.Advice) == 0 {
		x.advise("its ports have no names")
	}
}
