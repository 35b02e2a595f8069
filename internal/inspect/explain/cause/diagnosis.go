package cause

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
	"minato/internal/text/typo"
)

// noBackendsCheck finds out why a Service has no endpoint for a connection, and what to change.
type noBackendsCheck struct {
	*Cluster
	svc       *model.Service
	frontend  *model.Frontend // limits the advice to this frontend's port; nil means all ports
	endpoints Endpoints       // the endpoints of svc
	result    *explain.Result // receives the advice
	rootCause *model.Finding
}

// DiagnoseNoBackends advises what to change if a Service has no backend for the port of f, or for any port if f is nil.
// It returns the most likely cause.
func (c *Cluster) DiagnoseNoBackends(
	s *model.Service, f *model.Frontend, e Endpoints, r *explain.Result,
) (finding model.Finding) {
	d := noBackendsCheck{Cluster: c, svc: s, frontend: f, endpoints: e, result: r, rootCause: &finding}
	d.run()

	finding.Code = model.NoEndpoints
	finding.Cause = explain.ServiceRef(s.Name)
	return finding
}

// setRootCause records a cause and its fix, unless a root cause is already recorded.
func (d noBackendsCheck) setRootCause(cause, fix string) {
	*d.rootCause = cmp.Or(*d.rootCause, model.Finding{Text: cause, Fix: fix})
}

// reportCauseAndFix calls setRootCause, and adds the cause and the fix, joined by separator, to the advice.
func (d noBackendsCheck) reportCauseAndFix(cause, separator, fix string) {
	d.setRootCause(cause, fix)
	d.result.Advise("%s%s%s", cause, separator, fix)
}

// reportCause calls setRootCause, and adds only the cause to the advice.
func (d noBackendsCheck) reportCause(cause, fix string) {
	d.setRootCause(cause, fix)
	d.result.Advise("%s", cause)
}

// run checks the possible causes in order: mismatched ports, unready endpoints, then the selector.
func (d noBackendsCheck) run() {
	if d.svc.GatewayUID != "" { // a Gateway's Service, whose endpoints minato writes itself
		d.result.Advise("%s", d.KubectlAdvice(
			"`kubectl -n %s describe gateways` says whether the Gateway has a route and a ready "+
				"proxy", d.svc.Name.Namespace))
		return
	}

	// Drop the endpoints whose port, name, protocol or IP family is wrong, one check at a time. The check that drops the
	// last endpoint is the cause.
	backends := slices.Collect(d.svc.AllBackends())
	matching := slices.Clone(backends)
	for _, c := range portMismatches(d.frontend) {
		remaining := slices.DeleteFunc(slices.Clone(matching), c.appliesTo)
		if len(matching) > 0 && len(remaining) == 0 {
			d.reportPortMismatch(c.advice, matching)
			return
		}
		matching = remaining
	}

	// Any endpoints that are left have the right port, so they must be unready.
	switch {
	case len(matching) > 0 && d.svc.Selector == "":
		d.reportCauseAndFix("its endpoints are not ready", "; ",
			"change `conditions` in EndpointSlice "+d.endpoints[matching[0]])
	case len(matching) > 0:
		d.reportUnreadyPods(d.SelectedPods(d.svc))
		d.reportCauseAndFix("its pods are not ready", "; ", d.kubectlDescribeAdvice())
	case d.svc.Selector == "":
		d.diagnoseWithoutSelector()
	default:
		d.diagnoseSelector()
	}
}

func (d noBackendsCheck) kubectlDescribeAdvice() string {
	return fmt.Sprintf("run `kubectl -n %s describe pods -l %s` to see why", d.svc.Name.Namespace, d.svc.Selector)
}

// portMismatch is one reason why an endpoint may not match a port of its Service.
type portMismatch struct {
	appliesTo func(*model.Backend) bool
	advice    mismatchAdvice
}

// mismatchAdvice says why endpoint b of an EndpointSlice does not match the Service's port, and how to fix that.
// separator joins the cause and the fix into one sentence.
type mismatchAdvice func(b *model.Backend, slice string) (cause, separator, fix string)

// portMismatches returns the ways in which an endpoint can differ from frontend f, in the order in which users should
// fix them. It returns nil if f is nil, because there is no port to compare.
func portMismatches(f *model.Frontend) []portMismatch {
	if f == nil {
		return nil
	}

	noPort := portMismatch{
		appliesTo: func(b *model.Backend) bool { return b.Addr.Port() == 0 },
		advice: func(_ *model.Backend, slice string) (cause, separator, fix string) {
			cause = fmt.Sprintf("EndpointSlice %s has no ports, so connections to it have no target", slice)
			fix = fmt.Sprintf("add `ports: [{name: %q, protocol: %s, port: NUMBER}]`", f.PortName,
				strings.ToUpper(f.Protocol.String()))
			return cause, ": ", fix
		},
	}
	wrongName := portMismatch{
		appliesTo: func(b *model.Backend) bool { return b.PortName != f.PortName },
		advice: func(b *model.Backend, slice string) (cause, separator, fix string) {
			cause = fmt.Sprintf("the port of EndpointSlice %s is named %q, and that of the Service %q",
				slice, b.PortName, f.PortName)
			return cause, ": ", "the names must be the same"
		},
	}
	wrongProtocol := portMismatch{
		appliesTo: func(b *model.Backend) bool { return b.Protocol != f.Protocol },
		advice: func(b *model.Backend, slice string) (cause, separator, fix string) {
			cause = fmt.Sprintf("port %q of EndpointSlice %s is for %s, and that of the Service for %s", b.PortName, slice,
				strings.ToUpper(b.Protocol.String()), strings.ToUpper(f.Protocol.String()))
			return cause, ": ", "the protocols must be the same"
		},
	}
	wrongFamily := portMismatch{
		appliesTo: func(b *model.Backend) bool { return f.Addr.IsValid() && b.Addr.Addr().Is6() != f.Addr.Addr().Is6() },
		advice: func(*model.Backend, string) (cause, separator, fix string) {
			cause = "its endpoints have another IP family, and nothing translates between the two"
			return cause, "; ", "create an EndpointSlice with addressType " + explain.FamilyName(f.Addr.Addr())
		},
	}

	return []portMismatch{noPort, wrongName, wrongProtocol, wrongFamily}
}

// reportPortMismatch advises what to change in each EndpointSlice, or in the pods if the Service has a selector.
func (d noBackendsCheck) reportPortMismatch(advice mismatchAdvice, backends []*model.Backend) {
	sameFamily := func(b *model.Backend) bool { return b.Addr.Addr().Is6() == d.frontend.Addr.Addr().Is6() }
	// No endpoint has the frontend's IP family, so the Service's targetPort is not the problem.
	if d.svc.Selector != "" && d.frontend.Addr.IsValid() && !slices.ContainsFunc(backends, sameFamily) {
		d.reportCauseAndFix(advice(backends[0], d.endpoints[backends[0]]))
		return
	}

	// With a selector, a controller writes the EndpointSlices, so the fix is in the targetPort or the pods.
	if d.svc.Selector != "" {
		if !d.reportUnknownTargetPort() {
			d.reportCauseAndFix(fmt.Sprintf("its endpoints have ports named %s, and none for port %q",
				formatPortNames(d.svc), d.result.PortName), ": ",
				"its targetPort must be one that containers of the pods have")
		}
		return
	}

	reportedSlices := map[string]bool{}
	for _, b := range backends {
		if slice := d.endpoints[b]; !reportedSlices[slice] && len(reportedSlices) < explain.MaxAdvice {
			reportedSlices[slice] = true
			d.reportCauseAndFix(advice(b, slice))
		}
	}
}

// diagnoseWithoutSelector finds out why a Service without a selector has no endpoints. If the Service has no
// EndpointSlice, it looks for slices that were probably meant for it.
func (d noBackendsCheck) diagnoseWithoutSelector() {
	if len(d.svc.Slices) > 0 || len(d.svc.Findings) > 0 {
		d.setRootCause(cmp.Or(cmp.Or(d.svc.Findings.Texts()...), "its EndpointSlices have no usable endpoint"),
			"correct the EndpointSlices of Service "+d.svc.Name.String())
		d.result.Advise("correct its EndpointSlices; the notes say what is wrong with them")
		return
	}

	if d.Pods != nil {
		d.reportMislabeledSlices()
	}

	if d.rootCause.Text == "" {
		d.setRootCause(fmt.Sprintf("Service %s has no selector, so nothing creates endpoints for it", d.svc.Name),
			"add a selector with the labels of its pods, or create an EndpointSlice for it")
		d.result.Advise("it has no selector, so nothing creates endpoints for it; create an EndpointSlice with the label "+
			"kubernetes.io/service-name: %s", d.svc.Name.Name)
		d.result.Advise("if it is meant for pods, add a selector with their labels")
	}
}

// reportMislabeledSlices reports EndpointSlices that belong to no existing Service, and whose name or service-name
// label resembles the name of this Service.
func (d noBackendsCheck) reportMislabeledSlices() {
	svcName := d.svc.Name.Name
	labels := d.Pods.ServicesBySliceName(d.svc.Name.Namespace)
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		label := labels[name]
		hasOwner := d.Snapshot.Service(model.ServiceName{Namespace: d.svc.Name.Namespace, Name: label}) != nil
		similar := strings.HasPrefix(name, svcName+"-") || name == svcName || (label != "" && typo.IsSimilar(label, svcName))
		if hasOwner || !similar || len(d.result.Advice) >= explain.MaxAdvice {
			continue
		}

		if label == "" {
			d.reportCauseAndFix(fmt.Sprintf("EndpointSlice %s has no label kubernetes.io/service-name", name), ": ",
				fmt.Sprintf("if it is meant for this Service, add `kubernetes.io/service-name: %s`", svcName))
		} else {
			d.reportCauseAndFix(fmt.Sprintf("the label kubernetes.io/service-name of EndpointSlice %s is %q", name, label), ": ",
				fmt.Sprintf("if it is meant for this Service, change it to %q", svcName))
		}
	}
}

// formatPortNames lists the distinct port names of a Service's endpoints, quoted and sorted.
func formatPortNames(s *model.Service) string {
	names := map[string]bool{}
	for b := range s.AllBackends() {
		names[fmt.Sprintf("%q", b.PortName)] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(names)), ", ")
}

func (d noBackendsCheck) diagnoseSelector() {
	var selected []model.Pod
	known := false
	if d.Pods != nil {
		selected, known = d.Pods.SelectedPods(d.svc.Name.Namespace, d.svc.Selector)
	}
	if !known {
		d.reportCauseAndFix("no pod matches its selector", ": ",
			fmt.Sprintf("compare `kubectl -n %s get pods --show-labels` with %s", d.svc.Name.Namespace, d.svc.Selector))
		return
	}

	if len(selected) > 0 {
		d.diagnoseSelectedPods(selected)
		return
	}
	if d.reportWorkloadWithoutPods() {
		return
	}

	if pods := d.Pods.PodsMatching(d.svc.Selector); len(pods) > 0 {
		d.reportCause(fmt.Sprintf(
			"selector %s matches no pod of namespace %s; %s in namespace %s would match, but a Service "+
				"selects only pods of its own namespace", d.svc.Selector, d.svc.Name.Namespace, plural.Count(len(pods), "pod"),
			pods[0].Namespace), "put the Service and its pods into the same namespace")
		return
	}

	unmatched := fmt.Sprintf("selector %s matches no pod", d.svc.Selector)
	const fix = "start its pods, or change the selector to their labels"
	if d.SearchBudgetExhausted() {
		d.reportCause(unmatched, fix)
		return
	}

	pods := d.Pods.PodsInNamespace(d.svc.Name.Namespace)
	d.ChargeSearchBudget(len(pods))
	nearMisses := describeNearMisses(d.svc.Selector, pods)
	if len(nearMisses) == 0 {
		d.setRootCause(unmatched+", and none has similar labels", fix)
		d.result.Advise("selector %s matches no pod, and none is similar%s", d.svc.Selector,
			d.KubectlAdvice(": `kubectl -n %s get pods --show-labels` lists them", d.svc.Name.Namespace))
		return
	}
	d.reportCauseAndFix(unmatched+"; "+strings.Join(nearMisses, ", "), ": ", "change the selector, or the labels")
}

// reportWorkloadWithoutPods reports a workload that has no pods, but whose pod template matches the selector. It
// returns false if there is none.
func (d noBackendsCheck) reportWorkloadWithoutPods() bool {
	for _, p := range d.Workloads.PlaceholderPods(d.svc.Name.Namespace) {
		if p.Matches(d.svc.Selector) {
			d.reportCause(fmt.Sprintf("selector %s is for %s, which has no pod: %s", d.svc.Selector, p.Owner, p.NotReadyReason),
				"get "+p.Owner+" to run a pod")
			return true
		}
	}
	return false
}

// diagnoseSelectedPods explains why the Service has no endpoint although pods match its selector.
func (d noBackendsCheck) diagnoseSelectedPods(pods []model.Pod) {
	phases := map[string]int{}
	for _, p := range pods {
		phases[p.Phase]++
	}

	if phases["Running"] > 0 && d.frontend != nil && d.reportUnknownTargetPort() {
		return
	}

	d.reportUnreadyPods(pods)

	var parts []string
	for _, phase := range slices.Sorted(maps.Keys(phases)) {
		parts = append(parts, fmt.Sprintf("%d %s", phases[phase], phase))
	}

	d.reportCauseAndFix(fmt.Sprintf("selector %s matches %s (%s), of which none is an endpoint", d.svc.Selector,
		plural.Count(len(pods), "pod"), strings.Join(parts, ", ")), ": ", d.kubectlDescribeAdvice())
}

// describeNearMisses describes the pods that meet all requirements of a selector but one, such as "2 pods have
// app=web". It returns the three most common labels at most.
func describeNearMisses(selector string, pods []model.Pod) []string {
	requirements := strings.Split(selector, ",")
	counts := map[string]int{}
	for _, p := range pods {
		if label := nearMissLabel(requirements, p.Labels); label != "" {
			counts[label]++
		}
	}

	mostCommonFirst := slices.SortedFunc(maps.Keys(counts),
		func(a, b string) int { return cmp.Or(counts[b]-counts[a], strings.Compare(a, b)) })
	var near []string
	for _, label := range mostCommonFirst[:min(len(mostCommonFirst), 3)] {
		verb := "have"
		if counts[label] == 1 {
			verb = "has"
		}
		near = append(near, fmt.Sprintf("%s %s %s", plural.Count(counts[label], "pod"), verb, label))
	}
	return near
}

// nearMissLabel handles a pod that meets all requirements of a selector but one. It returns the label that the pod has
// instead, such as "app=wbe" for "app=web". It returns "" if the pod misses more requirements, or has nothing similar.
func nearMissLabel(requirements []string, labels map[string]string) string {
	var missed string
	for _, requirement := range requirements {
		key, want, _ := strings.Cut(requirement, "=")
		if have, ok := labels[key]; ok && have == want {
			continue
		}
		if missed != "" {
			return ""
		}
		missed = requirement
	}

	// Prefer a label with the right key but another value. If the selector has no other requirement, the value must be
	// similar too.
	missedKey, missedValue, _ := strings.Cut(missed, "=")
	if have, ok := labels[missedKey]; ok && (len(requirements) > 1 || typo.IsSimilar(have, missedValue)) {
		return missedKey + "=" + have
	}

	for _, other := range slices.Sorted(maps.Keys(labels)) {
		if labels[other] == missedValue || (typo.IsSimilar(other, missedKey) && typo.IsSimilar(labels[other], missedValue)) {
			return other + "=" + labels[other]
		}
	}

	if len(requirements) > 1 {
		return "no label " + missedKey
	}
	return ""
}

// reportUnknownTargetPort reports a named targetPort that no container of the selected pods declares. It returns false
// if one does, or if the pods are not known.
func (d noBackendsCheck) reportUnknownTargetPort() bool {
	p := findServicePort(d.svc, d.frontend)
	if len(d.SelectedPods(d.svc)) == 0 || p == nil || p.TargetPort == "" || explain.ParsePort(p.TargetPort) != 0 {
		return false
	}

	ports := d.containerPorts()
	if slices.ContainsFunc(ports, func(c model.Port) bool { return c.Name == p.TargetPort && c.Protocol == p.Protocol }) {
		return false
	}

	d.reportCause(fmt.Sprintf("targetPort %q is the name of no %s port of its pods' containers: they have %s",
		p.TargetPort,
		strings.ToUpper(p.Protocol.String()), explain.FormatContainerPorts(ports)),
		fmt.Sprintf("set targetPort of Service %s to the name or the number of the container's port", d.svc.Name))
	return true
}

// findServicePort returns the port of Service s that frontend f serves, or nil. f may be nil.
func findServicePort(s *model.Service, f *model.Frontend) *model.Port {
	if f == nil {
		return nil
	}
	for i := range s.Ports {
		if p := &s.Ports[i]; p.Name == f.PortName && p.Protocol == f.Protocol {
			return p
		}
	}
	return nil
}

// containerPorts returns the distinct ports that the containers of a Service's pods declare.
func (d noBackendsCheck) containerPorts() []model.Port {
	var ports []model.Port
	for _, p := range d.SelectedPods(d.svc) {
		for _, c := range p.Ports {
			if !slices.Contains(ports, c) {
				ports = append(ports, c)
			}
		}
	}
	return ports
}
