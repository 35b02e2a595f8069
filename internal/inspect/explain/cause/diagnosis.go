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

// diagnosis finds out why a Service has no endpoint for a connection, and what to change.
type diagnosis struct {
	*Cluster
	s         *model.Service
	f         *model.Frontend // the advice is about the port of this frontend; nil: about all ports
	endpoints Endpoints       // of s
	r         *explain.Result // gets the advice
	first     *model.Finding
}

// DiagnoseNoBackends advises what to change if a Service has no backend for the port of f, or for any port if f is nil.
// It returns the most likely cause.
func (c *Cluster) DiagnoseNoBackends(
	s *model.Service, f *model.Frontend, e Endpoints, r *explain.Result,
) (d model.Finding) {
	diagnosis{c, s, f, e, r, &d}.run()
	d.Code, d.Cause = model.NoEndpoints, explain.ServiceRef(s.Name)
	return d
}

// blame records a cause, unless there is one already.
func (d diagnosis) blame(cause, cure string) {
	*d.first = cmp.Or(*d.first, model.Finding{Text: cause, Fix: cure})
}

// found is blame for a cause that is advice too, with its cure after a separator.
func (d diagnosis) found(cause, separator, cure string) {
	d.blame(cause, cure)
	d.r.Advise("%s%s%s", cause, separator, cure)
}

// hint is blame for a cause that is advice by itself.
func (d diagnosis) hint(cause, cure string) {
	d.blame(cause, cure)
	d.r.Advise("%s", cause)
}

func (d diagnosis) run() {
	if d.s.GatewayUID != "" { // minato writes its endpoints
		d.r.Advise("%s", d.KubectlAdvice(
			"`kubectl -n %s describe gateways` says whether the Gateway has a route and a ready "+
				"proxy", d.s.Name.Namespace))
		return
	}

	all := slices.Collect(d.s.AllBackends())
	matching := slices.Clone(all)
	for _, c := range mismatches(d.f) {
		rest := slices.DeleteFunc(slices.Clone(matching), c.differs)
		if len(matching) > 0 && len(rest) == 0 {
			d.mismatched(c.advice, matching)
			return
		}
		matching = rest
	}

	switch {
	case len(matching) > 0 && d.s.Selector == "":
		d.found("its endpoints are not ready", "; ", "change `conditions` in EndpointSlice "+d.endpoints[matching[0]])
	case len(matching) > 0:
		d.troubles(d.SelectedPods(d.s))
		d.found("its pods are not ready", "; ", d.describePods())
	case d.s.Selector == "":
		d.withoutSelector()
	default:
		d.selector()
	}
}

func (d diagnosis) describePods() string {
	return fmt.Sprintf("run `kubectl -n %s describe pods -l %s` to see why", d.s.Name.Namespace, d.s.Selector)
}

// mismatch is a way in which an endpoint can fail to match a port of its Service.
type mismatch struct {
	differs func(*model.Backend) bool
	advice  mismatchAdvice
}

type mismatchAdvice func(b *model.Backend, slice string) (cause, separator, cure string)

// mismatches are in the order in which users should fix them. Without a frontend there is no port to compare.
func mismatches(f *model.Frontend) []mismatch {
	if f == nil {
		return nil
	}

	return []mismatch{
		{func(b *model.Backend) bool { return b.Addr.Port() == 0 }, func(_ *model.Backend, slice string) (_, _, _ string) {
			return fmt.Sprintf("EndpointSlice %s has no ports, so connections to it have no target", slice), ": ",
				fmt.Sprintf("add `ports: [{name: %q, protocol: %s, port: NUMBER}]`", f.PortName,
					strings.ToUpper(f.Protocol.String()))
		}},
		{func(b *model.Backend) bool { return b.PortName != f.PortName },
			func(b *model.Backend, slice string) (_, _, _ string) {
				return fmt.Sprintf("the port of EndpointSlice %s is named %q, and that of the Service %q", slice, b.PortName,
					f.PortName), ": ", "the names must be the same"
			}},
		{func(b *model.Backend) bool { return b.Protocol != f.Protocol },
			func(b *model.Backend, slice string) (_, _, _ string) {
				cause := fmt.Sprintf("port %q of EndpointSlice %s is for %s, and that of the Service for %s", b.PortName, slice,
					strings.ToUpper(b.Protocol.String()), strings.ToUpper(f.Protocol.String()))
				return cause, ": ", "the protocols must be the same"
			}},
		{func(b *model.Backend) bool { return f.Addr.IsValid() && b.Addr.Addr().Is6() != f.Addr.Addr().Is6() },
			func(*model.Backend, string) (_, _, _ string) {
				return "its endpoints have another IP family, and nothing translates between the two", "; ",
					"create an EndpointSlice with addressType " + explain.FamilyName(f.Addr.Addr())
			}},
	}
}

// mismatched says what to change in each slice, or in the pods if the Service has a selector.
func (d diagnosis) mismatched(advice mismatchAdvice, all []*model.Backend) {
	if d.s.Selector != "" && d.f.Addr.IsValid() && !slices.ContainsFunc(all,
		func(b *model.Backend) bool { return b.Addr.Addr().Is6() == d.f.Addr.Addr().Is6() }) {
		d.found(advice(all[0], d.endpoints[all[0]]))
		return
	}

	if d.s.Selector != "" {
		if !d.targetPort() {
			d.found(fmt.Sprintf("its endpoints have ports named %s, and none for port %q", portNames(d.s), d.r.Port), ": ",
				"its targetPort must be one that containers of the pods have")
		}
		return
	}

	told := map[string]bool{}
	for _, b := range all {
		if slice := d.endpoints[b]; !told[slice] && len(told) < explain.MaxAdvice {
			told[slice] = true
			d.found(advice(b, slice))
		}
	}
}

// withoutSelector says why a Service without a selector has no endpoints. If the Service has no EndpointSlice, it looks
// for slices that were probably meant for it.
func (d diagnosis) withoutSelector() {
	if len(d.s.Slices) > 0 || len(d.s.Findings) > 0 {
		d.blame(cmp.Or(cmp.Or(d.s.Findings.Texts()...), "its EndpointSlices have no usable endpoint"),
			"correct the EndpointSlices of Service "+d.s.Name.String())
		d.r.Advise("correct its EndpointSlices; the notes say what is wrong with them")
		return
	}

	if d.Pods != nil {
		labels := d.Pods.SliceOwners(d.s.Name.Namespace)
		for _, name := range slices.Sorted(maps.Keys(labels)) {
			label := labels[name]
			exists := d.Snapshot.Service(model.ServiceName{Namespace: d.s.Name.Namespace, Name: label}) != nil
			similar := strings.HasPrefix(name, d.s.Name.Name+"-") || name == d.s.Name.Name || (label != "" &&
				typo.IsSimilar(label, d.s.Name.Name))
			switch {
			case exists || !similar || len(d.r.Advice) >= explain.MaxAdvice:
			case label == "":
				d.found(fmt.Sprintf("EndpointSlice %s has no label kubernetes.io/service-name", name), ": ",
					fmt.Sprintf("if it is meant for this Service, add `kubernetes.io/service-name: %s`", d.s.Name.Name))
			default:
				d.found(fmt.Sprintf("the label kubernetes.io/service-name of EndpointSlice %s is %q", name, label), ": ",
					fmt.Sprintf("if it is meant for this Service, change it to %q", d.s.Name.Name))
			}
		}
	}

	if d.first.Text == "" {
		d.blame(fmt.Sprintf("Service %s has no selector, so nothing creates endpoints for it", d.s.Name),
			"add a selector with the labels of its pods, or create an EndpointSlice for it")
		d.r.Advise("it has no selector, so nothing creates endpoints for it; create an EndpointSlice with the label "+
			"kubernetes.io/service-name: %s", d.s.Name.Name)
		d.r.Advise("if it is meant for pods, add a selector with their labels")
	}
}

func portNames(s *model.Service) string {
	names := map[string]bool{}
	for b := range s.AllBackends() {
		names[fmt.Sprintf("%q", b.PortName)] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(names)), ", ")
}

// selector says why the selector of a Service gives no endpoints.
func (d diagnosis) selector() {
	var here []model.Pod
	known := false
	if d.Pods != nil {
		here, known = d.Pods.SelectedPods(d.s.Name.Namespace, d.s.Selector)
	}

	if !known {
		d.found("no pod matches its selector", ": ",
			fmt.Sprintf("compare `kubectl -n %s get pods --show-labels` with %s", d.s.Name.Namespace, d.s.Selector))
		return
	}

	if len(here) > 0 {
		d.notYet(here)
		return
	}
	if d.podless() {
		return
	}

	if pods := d.Pods.PodsMatching(d.s.Selector); len(pods) > 0 {
		d.hint(fmt.Sprintf("selector %s matches no pod of namespace %s; %s in namespace %s would match, but a Service "+
			"selects only pods of its own namespace", d.s.Selector, d.s.Name.Namespace, plural.Count(len(pods), "pod"),
			pods[0].Namespace), "put the Service and its pods into the same namespace")
		return
	}

	unmatched := fmt.Sprintf("selector %s matches no pod", d.s.Selector)
	const cure = "start its pods, or change the selector to their labels"
	if d.SearchBudgetExhausted() {
		d.hint(unmatched, cure)
		return
	}

	pods := d.Pods.PodsInNamespace(d.s.Name.Namespace)
	d.ChargeSearchBudget(len(pods))
	near := nearMisses(d.s.Selector, pods)
	if len(near) == 0 {
		d.blame(unmatched+", and none has similar labels", cure)
		d.r.Advise("selector %s matches no pod, and none is similar%s", d.s.Selector,
			d.KubectlAdvice(": `kubectl -n %s get pods --show-labels` lists them", d.s.Name.Namespace))
		return
	}
	d.found(unmatched+"; "+strings.Join(near, ", "), ": ", "change the selector, or the labels")
}

// podless names a workload whose pods would match the selector, if it had any. It returns false if there is none.
func (d diagnosis) podless() bool {
	for _, p := range d.Workloads.PlaceholderPods(d.s.Name.Namespace) {
		if p.Matches(d.s.Selector) {
			d.hint(fmt.Sprintf("selector %s is for %s, which has no pod: %s", d.s.Selector, p.Owner, p.NotReadyReason),
				"get "+p.Owner+" to run a pod")
			return true
		}
	}
	return false
}

// notYet explains why there is no endpoint although pods match the selector.
func (d diagnosis) notYet(pods []model.Pod) {
	phases := map[string]int{}
	for _, p := range pods {
		phases[p.Phase]++
	}

	if phases["Running"] > 0 && d.f != nil && d.targetPort() {
		return
	}

	d.troubles(pods)
	var parts []string
	for _, phase := range slices.Sorted(maps.Keys(phases)) {
		parts = append(parts, fmt.Sprintf("%d %s", phases[phase], phase))
	}

	d.found(fmt.Sprintf("selector %s matches %s (%s), of which none is an endpoint", d.s.Selector,
		plural.Count(len(pods), "pod"), strings.Join(parts, ", ")), ": ", d.describePods())
}

// nearMisses counts the pods that match all requirements of a selector except one, grouped by their label for that one.
func nearMisses(selector string, pods []model.Pod) []string {
	requirements := strings.Split(selector, ",")
	counts := map[string]int{}
	for _, p := range pods {
		if has := instead(requirements, p.Labels); has != "" {
			counts[has]++
		}
	}

	kinds := slices.SortedFunc(maps.Keys(counts),
		func(a, b string) int { return cmp.Or(counts[b]-counts[a], strings.Compare(a, b)) })
	var near []string
	for _, k := range kinds[:min(len(kinds), 3)] {
		verb := "have"
		if counts[k] == 1 {
			verb = "has"
		}
		near = append(near, fmt.Sprintf("%s %s %s", plural.Count(counts[k], "pod"), verb, k))
	}
	return near
}

// instead returns the label that a pod has in place of the one requirement that it does not meet. The result is empty
// if the pod fails more than one requirement, or has no similar label.
func instead(requirements []string, labels map[string]string) string {
	missed := ""
	for _, r := range requirements {
		k, v, _ := strings.Cut(r, "=")
		switch have, ok := labels[k]; {
		case ok && have == v:
		case missed != "":
			return ""
		default:
			missed = r
		}
	}

	k, v, _ := strings.Cut(missed, "=")
	if have, ok := labels[k]; ok && (len(requirements) > 1 || typo.IsSimilar(have, v)) {
		return k + "=" + have
	}

	for _, other := range slices.Sorted(maps.Keys(labels)) {
		if labels[other] == v || (typo.IsSimilar(other, k) && typo.IsSimilar(labels[other], v)) {
			return other + "=" + labels[other]
		}
	}

	if len(requirements) > 1 {
		return "no label " + k
	}
	return ""
}

// targetPort says that no container of the pods has a port with the name in targetPort. It returns false if one
// has, or if the containers are not known.
func (d diagnosis) targetPort() bool {
	p := portOf(d.s, d.f)
	if len(d.SelectedPods(d.s)) == 0 || p == nil || p.TargetPort == "" || explain.ParsePort(p.TargetPort) != 0 {
		return false
	}
	ports := d.containerPorts()
	if slices.ContainsFunc(ports, func(c model.Port) bool { return c.Name == p.TargetPort && c.Protocol == p.Protocol }) {
		return false
	}
	d.hint(fmt.Sprintf("targetPort %q is the name of no %s port of its pods' containers: they have %s", p.TargetPort,
		strings.ToUpper(p.Protocol.String()), explain.FormatContainerPorts(ports)),
		fmt.Sprintf("set targetPort of Service %s to the name or the number of the container's port", d.s.Name))
	return true
}

func portOf(s *model.Service, f *model.Frontend) *model.Port {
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
func (d diagnosis) containerPorts() []model.Port {
	var all []model.Port
	for _, p := range d.SelectedPods(d.s) {
		for _, c := range p.Ports {
			if !slices.Contains(all, c) {
				all = append(all, c)
			}
		}
	}
	return all
}
