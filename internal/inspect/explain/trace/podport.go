package trace

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// helmReleaseLabelKey returns the key of the pod label that holds the Helm release name. Older charts use "release".
func helmReleaseLabelKey(p model.Pod) string {
	const usual = "app.kubernetes.io/instance"
	if p.Labels[usual] == "" && p.Labels["release"] != "" {
		return "release"
	}
	return usual
}

// backendPortCheck checks that the backends of a result listen on their port and speak the expected protocol.
type backendPortCheck struct {
	*cause.Cluster
	result             *explain.Result
	protocol           model.Protocol
	backendDeclaresH2C bool // a backend's port is declared for HTTP/2 without TLS
}

// checkBackendPorts checks that the pods that receive the connection listen on the port and expect its protocol.
func (t *trace) checkBackendPorts() {
	backends := t.result.Backends
	groups := t.backendGroups
	if t.result.HTTP != nil {
		backends = t.result.HTTP.Backends
	}

	// Only Gateway and Traefik routes split the backends into groups. Otherwise, check all backends as one group.
	if len(groups) == 0 {
		if t.to.URL != nil && t.result.HTTP == nil && (t.result.Gateway == nil || !t.result.Gateway.Proxied) {
			t.backendHop = explain.Hop{Protocol: explain.URLProtocol(t.to.URL)}
		}
		groups = []backendGroup{{service: t.targetPortService, end: len(backends), hop: t.backendHop}}
	}

	check := backendPortCheck{Cluster: t.Cluster, result: t.result, protocol: t.to.Protocol}
	for _, group := range groups {
		if t.result.Verdict == explain.Delivered {
			check.checkGroup(group, backends)
		}
	}
	t.backendDeclaresH2C = check.backendDeclaresH2C
}

// checkGroup checks that the backends of one Service listen on their port and expect the protocol that is sent to them.
// It also warns if the selector matches unrelated pods. group.service is nil if the client connects to the pods
// directly.
func (pc *backendPortCheck) checkGroup(group backendGroup, allBackends []explain.Backend) {
	service := group.service
	backends := allBackends[group.start:group.end]
	check := cause.PortCheck{
		Service:          service,
		RequestedService: pc.Snapshot.Service(explain.ParseObjectName(pc.result.Service)),
		Protocol:         pc.protocol,
	}

	pods := pc.PodLookup(cmp.Or(service, check.RequestedService))
	canReadSockets, _ := pc.Nodes.CanReadSockets()
	var machines int // backends that are not pods, and whose sockets cannot be read
	var selected selectedWorkloads
	for i := range backends {
		backend := &backends[i]
		if backend.Verdict != explain.Delivered || backend.Addr.Port() == 0 || backend.OnwardPath != "" {
			continue
		}

		pod, ok := pods(backend.Pod)
		switch {
		case ok:
			selected.addPod(pod)
			if state := check.Add(pc.Cluster, pod, backend.Addr); state.RefusalReason != "" {
				backend.Verdict = explain.Refused
				backend.OnwardPath = state.RefusalReason
			} else if slices.ContainsFunc(pod.Ports, func(port model.Port) bool { return port.Port == backend.Addr.Port() }) {
				selected.workloadWithPort = pod.Owner
			} else if !state.Listening && len(pod.Ports) == 0 && !pod.HasProbeOnPort(backend.Addr.Port()) {
				selected.workloadWithoutPorts = pod.Owner
			}
		case backend.Pod != "": // the pod cannot be read
			check.PodCount++
			check.UnverifiedPodCount++
		case !canReadSockets || pc.Snapshot.NodeByAddr(backend.Addr.Addr()) == nil:
			machines++
		}
	}

	if service != nil && service.Selector != "" && len(selected.workloadNames) > 1 {
		pc.reportWideSelector(service, selected, &check)
	}

	if machines > 0 {
		pc.result.Uncheckedf(uncheckedMachinePortText)
	}
	if check.UnverifiedPodCount > 0 {
		pc.result.Uncheckedf("whether a program listens at this port in the pod, and not only at 127.0.0.1%s",
			probeHint(pc.FromManifests))
	}
	if len(check.SuspectPods) > 0 {
		pc.reportClosedPorts(&check, allBackends)
	}
	if pc.result.Verdict == explain.Delivered && group.hop.Protocol != "" && (service != nil || machines == 0) {
		affectsAll := len(backends) == len(allBackends)
		pc.checkProtocol(group.hop, service, backends, affectsAll, pods)
	}
}

// selectedWorkloads summarizes the pods behind a Service, to detect a selector that matches too much.
type selectedWorkloads struct {
	workloadNames        []string
	helmReleases         []string // names of Helm releases
	releaseLabel         string   // the label that holds the release name
	workloadWithPort     string   // a workload that declares the backend port
	workloadWithoutPorts string   // a workload that declares no port, and is not known to listen
}

// addPod records the workload and the Helm release of a pod.
func (w *selectedWorkloads) addPod(pod model.Pod) {
	if pod.Owner != "" && !slices.Contains(w.workloadNames, pod.Owner) {
		w.workloadNames = append(w.workloadNames, pod.Owner)
	}
	if release := pod.Labels[helmReleaseLabelKey(pod)]; release != "" && !slices.Contains(w.helmReleases, release) {
		w.helmReleases = append(w.helmReleases, release)
		w.releaseLabel = helmReleaseLabelKey(pod)
	}
}

// reportWideSelector notes that a Service selects several workloads, and adds a doubt if that looks unintended.
func (pc *backendPortCheck) reportWideSelector(svc *model.Service, w selectedWorkloads, check *cause.PortCheck) {
	pc.result.Notef("selector %s matches the pods of %d workloads: %s", svc.Selector, len(w.workloadNames),
		strings.Join(w.workloadNames[:min(len(w.workloadNames), explain.MaxAddrs)], ", "))

	portsDiffer := w.workloadWithPort != "" && w.workloadWithoutPorts != "" && w.workloadWithPort != w.workloadWithoutPorts
	switch {
	case len(w.helmReleases) > 1:
		finding := model.SelectorTooWide.Findingf("selector %s also takes the pods of another release: %s is %s",
			svc.Selector, w.releaseLabel, explain.JoinFirstThree(w.helmReleases, " or "))
		pc.result.AddDoubt(finding.Fixf("%s", "add "+w.releaseLabel+" to the selector, unless they share the Service"))
	case portsDiffer && len(check.SuspectPods) == 0:
		finding := model.SelectorTooWide.Findingf("selector %s also takes %s, which declares no port, unlike %s",
			svc.Selector, w.workloadWithoutPorts, w.workloadWithPort)
		pc.result.AddDoubt(finding.Fixf("add a label that it lacks to the selector, unless they share the Service"))
	}
}

const uncheckedMachinePortText = "whether the machine answers at this port, and whether a firewall blocks it"

// probeHint returns the text that suggests --probe. It is empty for manifests, which cannot be probed.
func probeHint(fromManifests bool) string {
	if fromManifests {
		return ""
	}
	return explain.ProbeHint
}

// reportClosedPorts reports the pods that do not seem to listen on the port. If no working backend remains, the
// connection is refused. Otherwise the result only gets a doubt.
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

	allSuspect := len(check.SuspectPods) == check.PodCount
	if s := check.Service; s != nil && s.Selector != "" && allSuspect && !check.FirstSuspect.LoopbackOnly {
		pc.adviseUnselectedPod(s, check.Port)
	}

	pc.result.Advise("%s", check.Advice())
	if check.AdviceUsesOtherObjects() {
		pc.result.AdviceFromOtherPods = append(pc.result.AdviceFromOtherPods, check.Advice())
	}
	if check.Service != nil {
		pc.result.ObjectAtFault = cmp.Or(pc.result.ObjectAtFault, explain.ServiceRef(check.Service.Name))
	}
	pc.result.SetRootCause(model.Finding{
		Text: check.Problem(),
		Fix:  cmp.Or(cmp.Or(pc.result.AdviceFromOtherPods...), check.Advice()),
	})
}

// adviseUnselectedPod looks for a pod that declares the targetPort of s but that no Service selects. The user may have
// meant the selector to match that pod.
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

// checkProtocol checks that the backends expect the protocol (HTTP, TLS or h2c) that is sent to them. A mismatch is
// normally only a doubt. It fails the request if it is certain and affectsAll is set, meaning that the request has no
// other backends.
func (pc *backendPortCheck) checkProtocol(
	hop explain.Hop, svc *model.Service, backends []explain.Backend, affectsAll bool,
	pods func(string) (model.Pod, bool),
) {
	sendsPlainHTTP := hop == explain.Hop{Sender: explain.SenderClient, Protocol: explain.PlainHTTP}
	var firstMismatch model.Finding
	for _, backend := range backends {
		if backend.Verdict != explain.Delivered || backend.ForwardsToService {
			continue
		}

		var pod *model.Pod
		if p, ok := pods(backend.Pod); ok {
			pod = &p
		}

		pc.backendDeclaresH2C = pc.backendDeclaresH2C || (sendsPlainHTTP && cause.DeclaresH2C(svc, pod, backend.Addr.Port()))
		finding, certain := cause.DiagnoseProtocol(hop, svc, pod, backend.Addr.Port())
		firstMismatch = cmp.Or(firstMismatch, finding)
		affectsAll = affectsAll && certain
	}

	if firstMismatch.Text != "" && affectsAll {
		pc.result.FailRequest(explain.FaultProtocol, explain.ProtocolReason(firstMismatch), firstMismatch)
	} else if firstMismatch.Text != "" {
		pc.result.AddDoubt(firstMismatch)
	}
}
