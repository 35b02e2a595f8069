package policy

import (
	"fmt"
	"regexp"
	"slices"

	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// scraperNamePattern matches the names of namespaces, pods and labels that suggest a metrics scraper.
var scraperNamePattern = regexp.MustCompile(`prom|monitor|observ|metric|otel|telemetry|alloy|agent|victoria`)

// PodPort returns the checks for one container port, as if it were the only backend of a Service. Only DeniesScrapers
// may be called on the result.
func (e *Evaluator) PodPort(pod *model.Pod, port model.Port) ServicePort {
	p := ServicePort{Evaluator: e, port: port}
	if to := e.withAddress(e.podPeer(pod), false); to.Pod != nil {
		p.backends = []engineView{{to: to, port: port.Port}}
	}
	return p
}

// DeniesScrapers returns an Outage if the policies keep all of the given Prometheus servers from the port. If there are
// none, it returns one if no likely scraper is admitted.
func (p ServicePort) DeniesScrapers(scrapers []facts.Scraper) Outage {
	if len(p.backends) == 0 {
		return Outage{}
	}

	name := "Prometheus"
	because := ""
	if len(scrapers) == 0 {
		because = p.reasonIfUnknownScraperDenied()
	}
	for _, scraper := range scrapers {
		name = scraper.Ref.String()
		client := p.unknownPodPeer(name, scraper.Ref.Namespace, "")
		client.Pod.Labels.Known = scraper.Labels
		because = p.reasonIfClientDenied(client)
		if because == "" {
			break
		}
	}
	if because == "" {
		return Outage{}
	}

	target := p.backends[0].to
	text := fmt.Sprintf("%s may not connect to port %s of %s%s", name, p.targetPort(), target.name, because)
	fix := fmt.Sprintf("add an ingress rule for port %s, with %s for the namespace of Prometheus", p.targetPort(),
		p.namespaceSelectorHint())
	o := newOutage(model.PolicyBlocks, outageLikely, text, fix)
	o.Cause = model.ObjectRef{Kind: "Pod", ObjectName: model.ObjectName{Namespace: target.Pod.Namespace}}
	o.IsAdvisory = true
	return o
}

// reasonIfUnknownScraperDenied assumes that Prometheus runs in another namespace than its target, unless a name in that
// namespace or in its rules suggests otherwise.
func (p ServicePort) reasonIfUnknownScraperDenied() (because string) {
	because = p.reasonIfAllBackendsDenied(func(v engineView) netpol.Decision { return p.admitsAnyClient(v, v.port) })
	if because != "" {
		return because
	}

	v := p.backends[0]
	namespace := v.to.Pod.Namespace
	because = p.reasonIfClientDenied(anyClientOutsideNamespace())
	if because == "" || scraperNamePattern.MatchString(namespace) {
		return ""
	}

	peers := netpol.IngressPeers(p.candidatePolicies(v.to.Pod), v.to.Pod, v.port, p.port.Protocol)
	namesScraper := func(peer model.PolicyPeer) bool { return scraperNamePattern.MatchString(peer.Pods.String()) }
	isScraper := func(pod model.Pod) bool { return scraperNamePattern.MatchString(pod.Name) }
	if slices.ContainsFunc(peers, namesScraper) || slices.ContainsFunc(p.workloadsIn(namespace), isScraper) {
		return ""
	}
	return because
}
