package trace

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// releaseLabel returns the label that tells two installations of a pod's chart apart. Older charts have a shorter one.
func releaseLabel(p model.Pod) string {
	const usual = "app.kubernetes.io/instance"
	if p.Labels[usual] == "" && p.Labels["release"] != "" {
		return "release"
	}
	return usual
}

// programs judges what listens in the backends of a result.
type programs struct {
	*cause.Cluster
	r        *explain.Result
	protocol model.Protocol
	h2c      bool // its answer for explain.ClientTarget
}

// checkPrograms follows the connection into the pods that it is delivered to.
func (t *trace) checkPrograms() {
	all := t.r.Backends
	parts := t.parts
	if t.r.HTTP != nil {
		all = t.r.HTTP.Backends
	}

	if len(parts) == 0 {
		if t.to.URL != nil && t.r.HTTP == nil && (t.r.Gateway == nil || !t.r.Gateway.Proxied) {
			t.hop = explain.Hop{Protocol: explain.URLProtocol(t.to.URL)}
		}
		parts = []part{{t.translating, 0, len(all), t.hop}}
	}

	inPods := programs{Cluster: t.Cluster, r: t.r, protocol: t.to.Protocol}
	for _, p := range parts {
		if t.r.Verdict == explain.Delivered {
			inPods.checkPart(p, all)
		}
	}
	t.h2c = inPods.h2c
}

// checkPart checks those of all backends whose port a Service has chosen. The Service is nil if the client has.
func (ps *programs) checkPart(of part, all []explain.Backend) {
	service := of.service
	backends := all[of.from:of.to]
	l := cause.PortCheck{
		Service:          service,
		RequestedService: ps.Snapshot.Service(explain.ParseObjectName(ps.r.Service)),
		Protocol:         ps.protocol,
	}

	pods := ps.PodLookup(cmp.Or(service, l.RequestedService))
	machines := 0
	seen, _ := ps.Nodes.CanReadSockets()
	var owners, releases []string
	var label, declaring, portless string // the last two are workloads
	for i := range backends {
		c := &backends[i]
		if c.Verdict != explain.Delivered || c.Addr.Port() == 0 || c.OnwardPath != "" {
			continue
		}

		p, ok := pods(c.Pod)
		switch {
		case ok:
			if p.Owner != "" && !slices.Contains(owners, p.Owner) {
				owners = append(owners, p.Owner)
			}
			if release := p.Labels[releaseLabel(p)]; release != "" && !slices.Contains(releases, release) {
				releases = append(releases, release)
				label = releaseLabel(p)
			}

			if one := l.Add(ps.Cluster, p, c.Addr); one.RefusalReason != "" {
				c.Verdict = explain.Refused
				c.OnwardPath = one.RefusalReason
			} else if slices.ContainsFunc(p.Ports, func(port model.Port) bool { return port.Port == c.Addr.Port() }) {
				declaring = p.Owner
			} else if !one.Listening && len(p.Ports) == 0 && !p.HasProbeOnPort(c.Addr.Port()) {
				portless = p.Owner
			}
		case c.Pod != "":
			l.Pods, l.UnverifiedPods = l.Pods+1, l.UnverifiedPods+1
		case !seen || ps.Snapshot.NodeByAddr(c.Addr.Addr()) == nil:
			machines++
		}
	}

	if s := service; s != nil && s.Selector != "" && len(owners) > 1 {
		ps.r.Notef("selector %s matches the pods of %d workloads: %s", s.Selector, len(owners),
			strings.Join(owners[:min(len(owners), explain.MaxAddrs)], ", "))
		if len(releases) > 1 {
			ps.r.AddDoubt(model.SelectorTooWide.Findingf("selector %s also takes the pods of another release: %s is %s",
				s.Selector, label,
				explain.JoinFirst(releases, " or ")).Fixf("%s", "add "+label+" to the selector, unless they share the Service"))
		} else if declaring != "" && portless != "" && declaring != portless && len(l.SuspectPods) == 0 {
			ps.r.AddDoubt(model.SelectorTooWide.Findingf("selector %s also takes %s, which declares no port, unlike %s",
				s.Selector, portless,
				declaring).Fixf("add a label that it lacks to the selector, unless they share the Service"))
		}
	}

	if machines > 0 {
		ps.r.Uncheckedf(machineAnswers)
	}
	if l.UnverifiedPods > 0 {
		ps.r.Uncheckedf("whether a program listens at this port in the pod, and not only at 127.0.0.1%s",
			probeHint(ps.FromManifests))
	}
	if len(l.SuspectPods) > 0 {
		ps.concludeListening(&l, all)
	}
	if ps.r.Verdict == explain.Delivered && of.hop.Protocol != "" && (service != nil || machines == 0) {
		ps.protocols(of.hop, service, backends, len(backends) == len(all), pods)
	}
}

const machineAnswers = "whether the machine answers at this port, and whether a firewall is on the way"

func probeHint(planned bool) string {
	if planned {
		return ""
	}
	return explain.ProbeHint
}

func (ps *programs) concludeListening(l *cause.PortCheck, backends []explain.Backend) {
	answers := slices.ContainsFunc(backends, func(c explain.Backend) bool { return c.Verdict == explain.Delivered })
	switch {
	case answers:
		ps.r.Doubt = l.Problem()
		ps.r.SetDiagnosis(model.Finding{Code: l.Code()})
	case ps.r.HTTP != nil:
		ps.r.Refuse(l.Code(), "%s answers with error 502: %s", ps.r.ProxyName(), l.Problem())
	default:
		ps.r.Refuse(l.Code(), "%s", l.Problem())
	}

	if s := l.Service; s != nil && s.Selector != "" && len(l.SuspectPods) == l.Pods && !l.FirstSuspect.LoopbackOnly {
		ps.unselected(s, l.Port)
	}

	ps.r.Advise("%s", l.Advice())
	if l.UsesOtherObjects() {
		ps.r.AdviceFromOtherPods = append(ps.r.AdviceFromOtherPods, l.Advice())
	}
	if l.Service != nil {
		ps.r.Object = cmp.Or(ps.r.Object, explain.ServiceRef(l.Service.Name))
	}
	ps.r.SetRootCause(model.Finding{Text: l.Problem(), Fix: cmp.Or(cmp.Or(ps.r.AdviceFromOtherPods...), l.Advice())})
}

// unselected names pods that declare the targetPort of a Service, and that no Service selects. They may be meant.
func (ps *programs) unselected(s *model.Service, port uint16) {
	services := slices.Collect(ps.Snapshot.ServicesInNamespace(s.Name.Namespace))
	for _, p := range ps.Pods.PodsInNamespace(s.Name.Namespace) {
		declares := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == port })
		selects := func(s *model.Service) bool { return s.Selector != "" && p.Matches(s.Selector) }
		if declares && !slices.ContainsFunc(services, selects) {
			ps.r.Advise("%s declares port %d, and no Service selects it: if it is meant, change selector %s",
				cmp.Or(p.Owner, "pod "+p.Name), port, s.Selector)
			ps.r.AdviceFromOtherPods = append(ps.r.AdviceFromOtherPods, ps.r.Advice[len(ps.r.Advice)-1])
			return
		}
	}
}

// protocols compares what a hop sends with what its backends expect. whole says that there are no other backends.
func (ps *programs) protocols(h explain.Hop, s *model.Service, backends []explain.Backend, whole bool,
	pods func(string) (model.Pod, bool)) {
	var first model.Finding
	for _, c := range backends {
		if c.Verdict != explain.Delivered || c.ForwardsToService {
			continue
		}
		var pod *model.Pod
		if p, ok := pods(c.Pod); ok {
			pod = &p
		}
		ps.h2c = ps.h2c || (h == explain.Hop{Protocol: explain.PlainHTTP} && cause.DeclaresH2C(s, pod, c.Addr.Port()))
		d, certain := cause.DiagnoseProtocol(h, s, pod, c.Addr.Port())
		first = cmp.Or(first, d)
		whole = whole && certain
	}

	if first.Text != "" && whole {
		ps.r.FailRequest(explain.FaultProtocol, explain.ProtocolReason(first), first)
	} else if first.Text != "" {
		ps.r.AddDoubt(first)
	}
}
