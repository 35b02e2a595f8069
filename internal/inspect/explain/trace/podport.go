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

// backendPortCheck judges what listens in the backends of a result.
type backendPortCheck struct {
	*cause.Cluster
	result   *explain.Result
	protocol model.Protocol
	h2c      bool // its answer for explain.ClientTarget
}

// checkBackendPorts follows the connection into the pods that it is delivered to.
func (t *trace) checkBackendPorts() {
	backends := t.result.Backends
	groups := t.backendGroups
	if t.result.HTTP != nil {
		backends = t.result.HTTP.Backends
	}

	if len(groups) == 0 {
		if t.to.URL != nil && t.result.HTTP == nil && (t.result.Gateway == nil || !t.result.Gateway.Proxied) {
			t.hop = explain.Hop{Protocol: explain.URLProtocol(t.to.URL)}
		}
		groups = []backendGroup{{t.targetPortService, 0, len(backends), t.hop}}
	}

	check := backendPortCheck{Cluster: t.Cluster, result: t.result, protocol: t.to.Protocol}
	for _, p := range groups {
		if t.result.Verdict == explain.Delivered {
			check.checkGroup(p, backends)
		}
	}
	t.h2c = check.h2c
}

// checkGroup checks those of all backends whose port a Service has chosen. The Service is nil if the client has.
func (pc *backendPortCheck) checkGroup(group backendGroup, allBackends []explain.Backend) {
	service := group.service
	backends := allBackends[group.start:group.end]
	check := cause.PortCheck{
		Service:          service,
		RequestedService: pc.Snapshot.Service(explain.ParseObjectName(pc.result.Service)),
		Protocol:         pc.protocol,
	}

	pods := pc.PodLookup(cmp.Or(service, check.RequestedService))
	machines := 0
	canReadSockets, _ := pc.Nodes.CanReadSockets()
	var owners, releases []string
	var label, ownerWithPort, ownerWithoutPorts string // the last two are workloads
	for i := range backends {
		backend := &backends[i]
		if backend.Verdict != explain.Delivered || backend.Addr.Port() == 0 || backend.OnwardPath != "" {
			continue
		}

		pod, ok := pods(backend.Pod)
		switch {
		case ok:
			if pod.Owner != "" && !slices.Contains(owners, pod.Owner) {
				owners = append(owners, pod.Owner)
			}
			if release := pod.Labels[releaseLabel(pod)]; release != "" && !slices.Contains(releases, release) {
				releases = append(releases, release)
				label = releaseLabel(pod)
			}

			if state := check.Add(pc.Cluster, pod, backend.Addr); state.RefusalReason != "" {
				backend.Verdict = explain.Refused
				backend.OnwardPath = state.RefusalReason
			} else if slices.ContainsFunc(pod.Ports, func(port model.Port) bool { return port.Port == backend.Addr.Port() }) {
				ownerWithPort = pod.Owner
			} else if !state.Listening && len(pod.Ports) == 0 && !pod.HasProbeOnPort(backend.Addr.Port()) {
				ownerWithoutPorts = pod.Owner
			}
		case backend.Pod != "":
			check.Pods, check.UnverifiedPods = check.Pods+1, check.UnverifiedPods+1
		case !canReadSockets || pc.Snapshot.NodeByAddr(backend.Addr.Addr()) == nil:
			machines++
		}
	}

	if s := service; s != nil && s.Selector != "" && len(owners) > 1 {
		pc.result.Notef("selector %s matches the pods of %d workloads: %s", s.Selector, len(owners),
			strings.Join(owners[:min(len(owners), explain.MaxAddrs)], ", "))
		if len(releases) > 1 {
			pc.result.AddDoubt(model.SelectorTooWide.Findingf("selector %s also takes the pods of another release: %s is %s",
				s.Selector, label,
				explain.JoinFirst(releases, " or ")).Fixf("%s", "add "+label+" to the selector, unless they share the Service"))
		} else if ownerWithPort != "" && ownerWithoutPorts != "" && ownerWithPort != ownerWithoutPorts && len(check.SuspectPods) == 0 {
			pc.result.AddDoubt(model.SelectorTooWide.Findingf("selector %s also takes %s, which declares no port, unlike %s",
				s.Selector, ownerWithoutPorts,
				ownerWithPort).Fixf("add a label that it lacks to the selector, unless they share the Service"))
		}
	}

	if machines > 0 {
		pc.result.Uncheckedf(uncheckedHostPort)
	}
	if check.UnverifiedPods > 0 {
		pc.result.Uncheckedf("whether a program listens at this port in the pod, and not only at 127.0.0.1%s",
			probeHint(pc.FromManifests))
	}
	if len(check.SuspectPods) > 0 {
		pc.reportClosedPorts(&check, allBackends)
	}
	if pc.result.Verdict == explain.Delivered && group.hop.Protocol != "" && (service != nil || machines == 0) {
		pc.checkProtocol(group.hop, service, backends, len(backends) == len(allBackends), pods)
	}
}

const uncheckedHostPort = "whether the machine answers at this port, and whether a firewall is on the way"

func probeHint(fromManifests bool) string {
	if fromManifests {
		return ""
	}
	return explain.ProbeHint
}

func (pc *backendPortCheck) reportClosedPorts(check *cause.PortCheck, backends []explain.Backend) {
	anyDelivered := slices.ContainsFunc(backends, func(c explain.Backend) bool { return c.Verdict == explain.Delivered })
	switch {
	case anyDelivered:
		pc.result.Doubt = check.Problem()
		pc.result.SetDiagnosis(model.Finding{Code: check.Code()})
	case pc.result.HTTP != nil:
		pc.result.Refuse(check.Code(), "%s answers with error 502: %s", pc.result.ProxyName(), check.Problem())
	default:
		pc.result.Refuse(check.Code(), "%s", check.Problem())
	}

	if s := check.Service; s != nil && s.Selector != "" && len(check.SuspectPods) == check.Pods && !check.FirstSuspect.LoopbackOnly {
		pc.adviseUnselectedPod(s, check.Port)
	}

	pc.result.Advise("%s", check.Advice())
	if check.UsesOtherObjects() {
		pc.result.AdviceFromOtherPods = append(pc.result.AdviceFromOtherPods, check.Advice())
	}
	if check.Service != nil {
		pc.result.Object = cmp.Or(pc.result.Object, explain.ServiceRef(check.Service.Name))
	}
	pc.result.SetRootCause(model.Finding{Text: check.Problem(), Fix: cmp.Or(cmp.Or(pc.result.AdviceFromOtherPods...), check.Advice())})
}

// adviseUnselectedPod names pods that declare the targetPort of a Service, and that no Service selects. They may be meant.
func (pc *backendPortCheck) adviseUnselectedPod(s *model.Service, port uint16) {
	services := slices.Collect(pc.Snapshot.ServicesInNamespace(s.Name.Namespace))
	for _, p := range pc.Pods.PodsInNamespace(s.Name.Namespace) {
		declares := slices.ContainsFunc(p.Ports, func(c model.Port) bool { return c.Port == port })
		selects := func(s *model.Service) bool { return s.Selector != "" && p.Matches(s.Selector) }
		if declares && !slices.ContainsFunc(services, selects) {
			pc.result.Advise("%s declares port %d, and no Service selects it: if it is meant, change selector %s",
				cmp.Or(p.Owner, "pod "+p.Name), port, s.Selector)
			pc.result.AdviceFromOtherPods = append(pc.result.AdviceFromOtherPods, pc.result.Advice[len(pc.result.Advice)-1])
			return
		}
	}
}

// checkProtocol compares what a hop sends with what its backends expect. whole says that there are no other backends.
func (pc *backendPortCheck) checkProtocol(h explain.Hop, s *model.Service, backends []explain.Backend, affectsAll bool,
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
		pc.h2c = pc.h2c || (h == explain.Hop{Protocol: explain.PlainHTTP} && cause.DeclaresH2C(s, pod, c.Addr.Port()))
		d, certain := cause.DiagnoseProtocol(h, s, pod, c.Addr.Port())
		first = cmp.Or(first, d)
		affectsAll = affectsAll && certain
	}

	if first.Text != "" && affectsAll {
		pc.result.FailRequest(explain.FaultProtocol, explain.ProtocolReason(first), first)
	} else if first.Text != "" {
		pc.result.AddDoubt(first)
	}
}
