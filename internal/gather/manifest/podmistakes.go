package manifest

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"minato/internal/gather/podconfig"
	"minato/internal/model"
	"minato/internal/text/typo"
)

// Evidence says how strongly the files show a mistake.
type Evidence uint8

// The levels of evidence.
const (
	Possible Evidence = iota // nothing else in the files points to a mistake
	Likely
	Certain
)

// Mistake is a setting of an object that keeps connections from working.
type Mistake struct {
	model.Finding
	Evidence Evidence
	Object   model.ObjectRef
	Field    string
	Position Position
	Services []model.ObjectName // for a workload, the Services that select its pods
}

// podCheck looks for mistakes in one workload.
type podCheck struct {
	*pod
	set            *Set
	services       []*corev1.Service // the Services that select the pod
	servicesByPort map[int32][]*corev1.Service
	settings       []podconfig.Value
	mistakes       []Mistake
}

// PodMistakes checks the readiness probes, the loopback addresses and the serviceName of each workload in the files.
func (s *Set) PodMistakes() (mistakes []Mistake) {
	servicesByPod := map[*pod][]*corev1.Service{}
	servicesByPort := map[string]map[int32][]*corev1.Service{} // by namespace
	for _, o := range s.objects {
		svc, ok := o.typed.(*corev1.Service)
		if !ok || o.rejected || o.doc == nil {
			continue
		}
		for _, p := range s.selectedPods(svc) {
			servicesByPod[p] = append(servicesByPod[p], svc)
		}
		if servicesByPort[o.namespace] == nil {
			servicesByPort[o.namespace] = map[int32][]*corev1.Service{}
		}
		for _, port := range svc.Spec.Ports {
			servicesByPort[o.namespace][port.Port] = append(servicesByPort[o.namespace][port.Port], svc)
		}
	}

	checked := map[*object]bool{}
	for _, namespace := range slices.Sorted(maps.Keys(s.podsByNamespace)) {
		for _, p := range s.declaredPods(namespace) {
			if checked[p.owner] {
				continue
			}
			checked[p.owner] = true

			c := podCheck{pod: p, set: s, services: servicesByPod[p], servicesByPort: servicesByPort[namespace]}
			c.settings = s.containerSettings(p)
			c.checkReadinessProbes()
			c.checkLoopbacks()
			c.checkServiceName()
			c.checkStreams()
			mistakes = append(mistakes, c.mistakes...)
		}
	}
	return mistakes
}

// report records a mistake in a field of the workload.
func (c *podCheck) report(evidence Evidence, field string, finding model.Finding) *Mistake {
	mistake := Mistake{
		Finding:  finding,
		Evidence: evidence,
		Object:   c.owner.ref(),
		Field:    field,
		Position: c.owner.locateField(field),
	}
	for _, svc := range c.services {
		mistake.Services = append(mistake.Services, model.ObjectName{Namespace: svc.Namespace, Name: svc.Name})
	}
	c.mistakes = append(c.mistakes, mistake)
	return &c.mistakes[len(c.mistakes)-1]
}

// countMentions returns how often the pod's settings match a regular expression.
func (c *podCheck) countMentions(expression string) (count int) {
	pattern := regexp.MustCompile(expression)
	for _, v := range c.settings {
		count += len(pattern.FindAllStringIndex(v.Text, -1))
	}
	return count
}

// serviceTargeting returns a Service that sends TCP connections to a port of the pod, or nil.
func (c *podCheck) serviceTargeting(number int32) *corev1.Service {
	for _, svc := range c.services {
		for _, port := range svc.Spec.Ports {
			if port.Protocol == corev1.ProtocolTCP && resolvePort(port.TargetPort, c.containerPorts()) == number {
				return svc
			}
		}
	}
	return nil
}

// resolvePort returns the number of a port. It returns 0 for a name that is not declared.
func resolvePort(port intstr.IntOrString, declared []corev1.ContainerPort) int32 {
	for _, p := range declared {
		if port.Type == intstr.String && p.Name == port.StrVal {
			return p.ContainerPort
		}
	}
	return port.IntVal
}

// probeTarget returns the port of the pod that a probe connects to, and the path that it requests. The port is zero if
// there is none.
func probeTarget(probe *corev1.Probe) (port intstr.IntOrString, path string) {
	switch {
	case probe == nil:
	case probe.HTTPGet != nil && probe.HTTPGet.Host == "":
		return probe.HTTPGet.Port, probe.HTTPGet.Path
	case probe.TCPSocket != nil && probe.TCPSocket.Host == "":
		return probe.TCPSocket.Port, ""
	case probe.GRPC != nil:
		return intstr.FromInt32(probe.GRPC.Port), ""
	}
	return port, ""
}

// checkReadinessProbes reports probes at a port that the pod does not have, because they keep it out of its Services.
func (c *podCheck) checkReadinessProbes() {
	for i, container := range c.Spec.Containers {
		field := fmt.Sprintf("%sspec.containers[%d].readinessProbe", c.owner.workload.templatePath, i)
		port, path := probeTarget(container.ReadinessProbe)
		hasVariable := slices.ContainsFunc(c.owner.variables, func(v variableField) bool {
			return strings.Contains(strings.ToLower(v.field), "port")
		})
		if hasVariable || port == (intstr.IntOrString{}) {
			continue
		}

		// The kubelet looks for a name only in the probe's own container.
		if resolvePort(port, container.Ports) == 0 {
			finding := model.ProbePortMissing.Findingf(
				"the readiness probe of container %s uses port %q, which that container does not declare, so the pod never "+
					"becomes ready", container.Name, port.StrVal)
			c.report(Certain, field, finding.Fixf("give a port of the container this name, or use the port's number"))
			continue
		}

		number := port.IntVal
		if number == 0 || len(container.Ports) == 0 || hasPortNumber(c.containerPorts(), number) ||
			c.serviceTargeting(number) != nil || c.countMentions(fmt.Sprintf(`\b%d\b`, number)) > 0 {
			continue
		}

		// Many programs have an undeclared port for health checks, which the liveness probe then uses too.
		livePort, livePath := probeTarget(container.LivenessProbe)
		probesDisagree := livePath == path && hasPortNumber(container.Ports, resolvePort(livePort, container.Ports))
		evidence := Possible
		switch isHealthPort := model.IsHealthPort(uint16(number)); {
		case livePort == port && isHealthPort:
			continue
		case probesDisagree, livePort != port && !isHealthPort && c.isEasilyMistaken(number):
			evidence = Likely
		}

		finding := model.ProbePortMissing.Findingf(
			"the readiness probe of container %s uses port %d, which the pod neither declares nor names in its settings",
			container.Name, number)
		c.report(evidence, field, finding.Fixf("probe a declared port, such as %d; or declare port %d if the program "+
			"listens there", container.Ports[0].ContainerPort, number))
	}
}

// isEasilyMistaken reports whether an undeclared port is probably a slip, and not a separate port for health checks. It
// may be a common default, a port of the pod's Service, or a typo of a declared port.
func (c *podCheck) isEasilyMistaken(number int32) bool {
	// A pod that declares only its metrics has no other port that the probe may have meant.
	isForClients := func(p corev1.ContainerPort) bool { return !model.IsMonitoringName(p.Name) }
	if !slices.ContainsFunc(c.containerPorts(), isForClients) {
		return false
	}

	selectsPod := func(svc *corev1.Service) bool { return slices.Contains(c.services, svc) }
	isSimilar := func(p corev1.ContainerPort) bool {
		isNext := number == p.ContainerPort+1 // a usual choice for an admin port
		return !isNext && typo.IsOneEditApart(fmt.Sprint(p.ContainerPort), fmt.Sprint(number))
	}
	return model.IsCommonWebPort(uint16(number)) || slices.ContainsFunc(c.servicesByPort[number], selectsPod) ||
		slices.ContainsFunc(c.containerPorts(), isSimilar)
}

// checkServiceName reports a StatefulSet whose pods get no names in DNS. Many StatefulSets never use these names.
func (c *podCheck) checkServiceName() {
	spec := c.owner.workload.spec
	name := spec.ServiceName
	if c.owner.kind != "StatefulSet" || c.set.byKey[objectKey{"Service", c.Namespace, name}] != nil {
		return
	}
	if name != "" && (c.set.Placeholders.Restore(name) != name ||
		c.set.Unrendered.ExplainMissingService(c.Namespace, name).Text != "") {
		return
	}

	finding := model.ServiceNameMissing.Findingf(
		"serviceName is %q, but the files have no such Service, so its pods get no names of their own in DNS", name)
	finding = finding.Fixf("if clients need these names, create a Service %s with `clusterIP: None`", name)
	if name == "" {
		finding.Text = "it has no serviceName, so its pods get no names of their own in DNS"
	}

	evidence := Possible
	usesPodNames := func(service string) bool {
		return c.countMentions(`(-\d+|\x00)\.`+regexp.QuoteMeta(service)+`([^\w-]|$)`) > 0
	}
	if name != "" && usesPodNames(name) {
		evidence = Likely
	}

	i := slices.IndexFunc(c.services, func(svc *corev1.Service) bool { return svc.Spec.ClusterIP == corev1.ClusterIPNone })
	if i >= 0 {
		headless := c.services[i].Name
		finding = finding.Fixf("set serviceName to %s, the headless Service that selects the pods", headless)
		if ptr.Deref(spec.Replicas, 1) > 1 || usesPodNames(headless) {
			evidence = Likely
		}
	} else if name == "" {
		return
	}
	c.report(evidence, "spec.serviceName", finding)
}
