package trace

import (
	"cmp"
	"fmt"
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

// check follows the connection into the pods that it is delivered to.
func (t programs) check() {
	all, parts := t.r.Backends, t.parts
	if t.r.HTTP != nil {
		all = t.r.HTTP.Backends
	}
	if len(parts) == 0 {
		if t.to.URL != nil && t.r.HTTP == nil && (t.r.Gateway == nil || !t.r.Gateway.Proxied) {
			t.hop = explain.Hop{Sends: explain.WireOf(t.to.URL)}
		}
		parts = []part{{t.translating, 0, len(all), t.hop}}
	}
	for _, p := range parts {
		if t.r.Verdict == explain.Delivered {
			t.checkPart(p, all)
		}
	}
	request(t).reportedFailures()
}

// checkPart checks those of all backends whose port a Service has chosen. The Service is nil if the client has.
func (t programs) checkPart(of part, all []explain.Choice) {
	service, backends := of.service, all[of.from:of.to]
	l := cause.Listening{Service: service, Named: t.Snapshot.Service(explain.ObjectName(t.r.Service)),
		Protocol: t.to.Protocol}
	pods, machines := t.PodsOf(cmp.Or(service, l.Named)), 0
	seen, _ := t.Nodes.SeesSockets()
	var owners, releases []string
	label := ""
	for i := range backends {
		c := &backends[i]
		if c.Verdict != explain.Delivered || c.Addr.Port() == 0 || c.Beyond != "" {
			continue
		}
		p, ok := pods(c.Pod)
		switch {
		case ok:
			if p.Owner != "" && !slices.Contains(owners, p.Owner) {
				owners = append(owners, p.Owner)
			}
			if release := p.Labels[releaseLabel(p)]; release != "" && !slices.Contains(releases, release) {
				releases, label = append(releases, release), releaseLabel(p)
			}
			if one := l.Add(t.Cluster, p, c.Addr); one.Absent != "" {
				c.Verdict, c.Beyond = explain.Refused, one.Absent
			}
		case c.Pod != "":
			l.Pods, l.Unseen = l.Pods+1, l.Unseen+1
		case !seen || t.Snapshot.LocalNode(c.Addr.Addr()) == nil:
			machines++
		}
	}
	if s := service; s != nil && s.Selector != "" && len(owners) > 1 {
		t.r.Notef("selector %s matches the pods of %d workloads: %s", s.Selector, len(owners),
			strings.Join(owners[:min(len(owners), explain.MaxAddrs)], ", "))
		if len(releases) > 1 {
			t.r.Suspect(fmt.Sprintf("selector %s also takes the pods of another release: %s is %s", s.Selector, label,
				explain.FirstOf(releases, " or ")), "add "+label+" to the selector, unless they share the Service")
		}
	}
	if machines > 0 {
		t.r.Uncheckedf(machineAnswers)
	}
	if l.Unseen > 0 {
		t.r.Uncheckedf("whether a program listens at this port in the pod, and not only at 127.0.0.1%s", probeHint(t.Planned))
	}
	if len(l.Wrong) > 0 {
		t.concludeListening(&l, all)
	}
	if t.r.Verdict == explain.Delivered && of.hop.Sends != "" && (service != nil || machines == 0) {
		request(t).protocols(of.hop, service, backends, len(backends) == len(all), pods)
	}
}

const machineAnswers = "whether the machine answers at this port, and whether a firewall is on the way"

func probeHint(planned bool) string {
	if planned {
		return ""
	}
	return explain.ProbeHint
}

func (t programs) concludeListening(l *cause.Listening, backends []explain.Choice) {
	answers := slices.ContainsFunc(backends, func(c explain.Choice) bool { return c.Verdict == explain.Delivered })
	switch {
	case answers:
		t.r.Doubt, t.r.Cause, t.r.Cure = l.Problem(), "", ""
	case t.r.HTTP != nil:
		t.r.Refuse("%s answers with error 502: %s", t.r.Proxy(), l.Problem())
	default:
		t.r.Refuse("%s", l.Problem())
	}
	if s := l.Service; s != nil && s.Selector != "" && len(l.Wrong) == l.Pods && !l.First.Local {
		t.unselected(s, l.Port)
	}
	if t.r.Advise("%s", l.Advice()); l.BeyondSockets() {
		t.r.OtherPods = append(t.r.OtherPods, l.Advice())
	}
	t.r.Blame(explain.Diagnosis{Cause: l.Problem(), Cure: cmp.Or(cmp.Or(t.r.OtherPods...), l.Advice())})
}

// unselected names pods that declare the targetPort of a Service, and that no Service selects. They may be meant.
func (t programs) unselected(s *model.Service, port uint16) {
	services := slices.Collect(t.Snapshot.ServicesIn(s.Name.Namespace))
	for _, p := range t.Pods.In(s.Name.Namespace) {
		declares := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == port })
		selects := func(s *model.Service) bool { return s.Selector != "" && p.Matches(s.Selector) }
		if declares && !slices.ContainsFunc(services, selects) {
			t.r.Advise("%s declares port %d, and no Service selects it: if it is meant, change selector %s",
				cmp.Or(p.Owner, "pod "+p.Name), port, s.Selector)
			t.r.OtherPods = append(t.r.OtherPods, t.r.Advice[len(t.r.Advice)-1])
			return
		}
	}
}
