package check

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
	"minato/internal/text/typo"
)

// monitorTarget is a Service or a pod that a monitor may select.
type monitorTarget struct {
	ref     model.ObjectRef // the Service, or the pod's workload
	labels  map[string]string
	service *model.Service // nil for a pod
	pod     *model.Pod
}

// monitorTargetKey finds the targets of one kind of monitor, either by namespace or by label.
type monitorTargetKey struct{ kind, namespace, label string }

// monitorCheck checks ServiceMonitors and PodMonitors. Their targets may come from outside the files, so it reports a
// monitor only if the files have a target that it matches or nearly matches.
type monitorCheck struct {
	*checker
	targets map[monitorTargetKey][]monitorTarget
}

func (c *checker) checkMonitors() {
	if len(c.ThirdParty.Monitors) == 0 || c.policies == nil {
		return
	}

	c.report.MonitorHasTargets = map[model.ObjectRef]bool{}
	mc := monitorCheck{checker: c, targets: map[monitorTargetKey][]monitorTarget{}}
	for s := range c.Snapshot.Services() {
		labels := c.ThirdParty.ServiceLabels[s.Name]
		mc.addTarget(facts.KindServiceMonitor, monitorTarget{ref: explain.ServiceRef(s.Name), labels: labels, service: s})
	}
	for _, namespace := range slices.Sorted(c.Snapshot.Namespaces()) {
		for _, pod := range c.Pods.PodsInNamespace(namespace) {
			mc.addTarget(facts.KindPodMonitor, monitorTarget{ref: pod.Workload(), labels: pod.Labels, pod: &pod})
		}
	}

	for _, m := range c.ThirdParty.Monitors {
		mc.checkMonitor(m)
	}
}

func (c monitorCheck) addTarget(kind string, t monitorTarget) {
	keys := []monitorTargetKey{{kind: kind, namespace: t.ref.Namespace}}
	for key, value := range t.labels {
		keys = append(keys, monitorTargetKey{kind: kind, label: key + "=" + value})
	}
	for _, key := range keys {
		c.targets[key] = append(c.targets[key], t)
	}
}

// targetsByLabel returns the targets in all namespaces that the selector matches. ok is false if the selector asks for
// no particular label: such a monitor is meant for targets that are not known.
func (c monitorCheck) targetsByLabel(m facts.Monitor) (targets []monitorTarget, ok bool) {
	var candidates []monitorTarget
	for _, r := range m.Selector {
		if r.Not || len(r.Values) == 0 {
			continue
		}

		var withLabel []monitorTarget
		for _, value := range r.Values {
			withLabel = append(withLabel, c.targets[monitorTargetKey{kind: m.Ref.Kind, label: r.Key + "=" + value}]...)
		}
		if !ok || len(withLabel) < len(candidates) {
			candidates = withLabel
		}
		ok = true
	}
	return slices.DeleteFunc(candidates, func(t monitorTarget) bool { return !m.Selector.Matches(t.labels) }), ok
}

func (c monitorCheck) checkMonitor(m facts.Monitor) {
	everywhere, ok := c.targetsByLabel(m)
	if !ok {
		return
	}

	selected := slices.DeleteFunc(slices.Clone(everywhere), func(t monitorTarget) bool {
		return m.Namespaces != nil && !slices.Contains(m.Namespaces, t.ref.Namespace)
	})
	c.report.MonitorHasTargets[m.Ref] = len(selected) > 0
	if len(selected) == 0 {
		c.reportNearMatch(m, everywhere)
		return
	}

	scrapesSomething := slices.ContainsFunc(selected, func(t monitorTarget) bool { return c.mayServe(t, m.Endpoints...) })
	for _, e := range m.Endpoints {
		if slices.ContainsFunc(selected, func(t monitorTarget) bool { return c.mayServe(t, e) }) {
			c.checkScrapePolicies(m, e, selected)
		} else {
			c.reportMissingPort(m, e, selected[0], scrapesSomething)
		}
	}
}

// unknownPortPattern matches the port names that cannot be checked: regular expressions, which Prometheus accepts, and
// the ports of injected sidecars.
var unknownPortPattern = regexp.MustCompile(`[^\w-]|envoy|istio|linkerd`)

// mayServe reports whether a target may have the port of one of the endpoints.
func (c monitorCheck) mayServe(t monitorTarget, endpoints ...facts.MonitorEndpoint) bool {
	return slices.ContainsFunc(endpoints, func(e facts.MonitorEndpoint) bool {
		if monitorPort(e) == "0" || unknownPortPattern.MatchString(monitorPort(e)) { // without a port, all are scraped
			return true
		}
		ports, known := c.portsFor(t, e)
		return !known || slices.ContainsFunc(ports, func(p model.Port) bool { return isMonitorPort(e, p) })
	})
}

// portsFor returns the ports among which an endpoint chooses: those of the Service, or those of the containers.
func (c monitorCheck) portsFor(t monitorTarget, e facts.MonitorEndpoint) (ports []model.Port, known bool) {
	if e.ServicePortName != "" {
		return t.service.Ports, t.service.Selector != "" // hand-written endpoints may have other ports
	}

	pods := c.podsOf(t)
	for _, pod := range pods {
		ports = append(ports, pod.Ports...)
	}
	return ports, len(pods) > 0
}

func (c monitorCheck) podsOf(t monitorTarget) []model.Pod {
	if t.pod != nil {
		return []model.Pod{*t.pod}
	}
	if t.service.Selector == "" {
		return nil
	}
	pods, _ := c.Pods.SelectedPods(t.ref.Namespace, t.service.Selector)
	return pods
}

// monitorPort returns the name or the number of an endpoint's port.
func monitorPort(e facts.MonitorEndpoint) string {
	return cmp.Or(e.ServicePortName, e.ContainerPort.Name, fmt.Sprint(e.ContainerPort.Port))
}

func isMonitorPort(e facts.MonitorEndpoint, p model.Port) bool {
	if e.ContainerPort.Port != 0 {
		return p.Port == e.ContainerPort.Port
	}
	return p.Name == monitorPort(e)
}

// reportMissingPort reports an endpoint that no target has. If the monitor scrapes another port, this one may belong to
// an optional feature, so it is only a note unless it looks like a typo.
func (c monitorCheck) reportMissingPort(m facts.Monitor, e facts.MonitorEndpoint, t monitorTarget, scrapesOther bool) {
	ports, _ := c.portsFor(t, e)
	var names []string
	isTypo := false
	for _, p := range ports {
		names = append(names, fmt.Sprintf("%s (%d)", cmp.Or(p.Name, "one without a name"), p.Port))
		isTypo = isTypo || typo.IsSimilar(p.Name, monitorPort(e))
	}

	severity := Doubtful
	if scrapesOther && !isTypo {
		severity = Note
	}

	text := fmt.Sprintf("the pods of %s declare no port %s", t.ref, monitorPort(e))
	if e.ServicePortName != "" {
		text = fmt.Sprintf("%s has no port named %s", t.ref, e.ServicePortName)
	}
	fix := "add that port" + model.PrefixIfNotEmpty(", or use one of these: ", explain.JoinFirstThree(names, ", "))
	c.addMonitorFinding(m, severity, e.Field, model.MonitorPortMissing.Finding(text+", so it is not scraped", fix))
}

// reportNearMatch reports a monitor that selects nothing, if a target with its port shows what was meant. elsewhere are
// the targets that it matches in other namespaces.
func (c monitorCheck) reportNearMatch(m facts.Monitor, elsewhere []monitorTarget) {
	for _, namespace := range m.Namespaces {
		for _, t := range c.targets[monitorTargetKey{kind: m.Ref.Kind, namespace: namespace}] {
			if near := c.describeNearMatch(m, t); near != "" && c.mayServe(t, m.Endpoints...) {
				finding := model.MonitorSelectsNothing.Findingf("its selector %s matches nothing, but %s", m.Selector, near)
				c.addMonitorFinding(m, Doubtful, "spec.selector", finding.Fixf("correct the selector, or the labels of %s", t.ref))
				return
			}
		}
	}

	for _, t := range elsewhere {
		// An object in "default" often has no namespace in its file, and gets one when it is applied.
		isNamespaceKnown := t.ref.Namespace != "default" && !slices.Contains(m.Namespaces, "default")
		if isNamespaceKnown && c.mayServe(t, m.Endpoints...) {
			finding := model.MonitorSelectsNothing.Findingf("its selector matches %s, but it looks only in namespace %s",
				t.ref, strings.Join(m.Namespaces, ", "))
			c.addMonitorFinding(m, Doubtful, "spec.namespaceSelector",
				finding.Fixf("add %s to namespaceSelector.matchNames", t.ref.Namespace))
			return
		}
	}
}

// describeNearMatch says why the selector was probably meant for a target, or returns "".
func (c monitorCheck) describeNearMatch(m facts.Monitor, t monitorTarget) string {
	if label := policy.FindMisspelledLabel(m.Selector, t.labels); label != "" {
		return fmt.Sprintf("%s has %s", t.ref, label)
	}

	isSelected := func(pod model.Pod) bool { return m.Selector.Matches(pod.Labels) }
	if t.service != nil && slices.ContainsFunc(c.podsOf(t), isSelected) {
		return fmt.Sprintf("the pods of %s have these labels; a ServiceMonitor needs them on the Service", t.ref)
	}
	return ""
}

// checkScrapePolicies reports the first target of an endpoint that NetworkPolicies keep Prometheus from.
func (c monitorCheck) checkScrapePolicies(m facts.Monitor, e facts.MonitorEndpoint, targets []monitorTarget) {
	if e.RewritesAddress {
		return
	}

	for _, t := range targets {
		for _, port := range c.scrapedPorts(t, e) {
			if outage := port.DeniesScrapers(m.Scrapers); outage.Code != "" {
				c.reportPolicyOutage(m.Ref, e.Field, outage)
				return
			}
		}
	}
}

func (c monitorCheck) scrapedPorts(t monitorTarget, e facts.MonitorEndpoint) (ports []policy.ServicePort) {
	if e.ServicePortName != "" {
		for _, p := range t.service.Ports {
			if isMonitorPort(e, p) {
				ports = append(ports, c.policies.ServicePort(t.service, p))
			}
		}
		return ports
	}

	for _, pod := range c.podsOf(t) {
		for _, p := range pod.Ports {
			if isMonitorPort(e, p) {
				ports = append(ports, c.policies.PodPort(&pod, p))
			}
		}
	}
	return ports
}

func (c monitorCheck) addMonitorFinding(m facts.Monitor, severity Severity, field string, f model.Finding) {
	entry := c.addFinding(f.Code, severity, m.Ref.Kind, m.Ref.ObjectName, field, f.Text, f.Fix)
	entry.IsAdvisory = true
}
