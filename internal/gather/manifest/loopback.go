package manifest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/podconfig"
	"minato/internal/model"
)

// checkLoopbacks checks the settings that name localhost.
func (c *podCheck) checkLoopbacks() {
	for _, v := range c.settings {
		if v.ContainerIndex >= len(c.Spec.Containers) { // an init container
			continue
		}
		for _, loopback := range podconfig.Loopbacks(v) {
			if loopback.Listens {
				c.checkLoopbackListener(loopback)
			} else {
				c.checkLoopbackCall(loopback)
			}
		}
	}
}

func (c *podCheck) reportSetting(evidence Evidence, l podconfig.Loopback, finding model.Finding) {
	mistake := c.report(evidence, l.Field, finding)
	mistake.Position = c.set.LocateSetting(model.ObjectName{Namespace: c.Namespace, Name: c.Name}, l.Setting)
}

// checkLoopbackListener reports a server that listens at loopback, on a port to which a Service sends connections.
func (c *podCheck) checkLoopbackListener(l podconfig.Loopback) {
	port := int32(l.Port)
	otherListener := fmt.Sprintf(`(0\.0\.0\.0|\]|\x00|\*|[\s="]):%d\b|listen +%[1]d\b`, port)
	if port == 0 {
		// Without a port, the setting can be matched only to a pod with a single server.
		if len(c.Spec.Containers) > 1 || len(c.services) == 0 || len(c.services[0].Spec.Ports) == 0 {
			return
		}
		port = resolvePort(c.services[0].Spec.Ports[0].TargetPort, c.containerPorts())
		otherListener = `0\.0\.0\.0`
	}

	// A proxy in the pod may listen on the same port at the pod's address.
	ownsPort := len(c.Spec.Containers) == 1 || hasPortNumber(c.Spec.Containers[l.ContainerIndex].Ports, port)
	svc := c.serviceTargeting(port)
	if svc == nil || !ownsPort || c.countMentions(otherListener) > 0 {
		return
	}

	finding := model.LoopbackOnly.Findingf("%s sets a loopback address to listen at, but Service %s connects to port %d "+
		"at the pod's IP", l.Name, svc.Name, port)
	c.reportSetting(Likely, l, finding.Fixf("let the program listen at all addresses (0.0.0.0 or ::)"))
}

// sidecarAnnotationPattern matches the annotations that ask a webhook to add a container.
var sidecarAnnotationPattern = regexp.MustCompile(`inject|sidecar|dapr\.io|cloudsql`)

// checkLoopbackCall reports a call to localhost on a port that no container of the pod seems to serve.
func (c *podCheck) checkLoopbackCall(l podconfig.Loopback) {
	port := int32(l.Port)
	if c.mayServe(port, l.ContainerIndex) {
		return
	}

	finding := model.LocalhostUnserved.Findingf("%s names localhost:%d, but no container of the pod declares that port",
		l.Name, port)
	isOfOtherPods := func(svc *corev1.Service) bool { return !slices.Contains(c.services, svc) }
	i := slices.IndexFunc(c.servicesByPort[port], isOfOtherPods)
	switch {
	case l.MayBeForBrowsers && i < 0:
	case i >= 0:
		evidence := Likely
		if l.MayBeForBrowsers {
			evidence = Possible
		}
		c.reportSetting(evidence, l, finding.Fixf("localhost is the pod itself; did you mean Service %s, which has this port?",
			c.servicesByPort[port][i].Name))
	case len(c.containerPorts()) > 0:
		c.reportSetting(Possible, l, finding.Fixf("localhost is the pod itself; use a Service's name to reach other pods"))
	}
}

// mayServe reports whether anything suggests that the pod listens on a port, which the container at index caller calls.
func (c *podCheck) mayServe(port int32, caller int) bool {
	if c.Spec.HostNetwork || hasPortNumber(c.containerPorts(), port) || c.serviceTargeting(port) != nil {
		return true
	}
	if sidecarAnnotationPattern.MatchString(strings.Join(sortedKeys(c.Annotations), " ")) {
		return true
	}

	for i, container := range slices.Concat(c.Spec.Containers, c.Spec.InitContainers) {
		keepsRunning := i < len(c.Spec.Containers) || container.RestartPolicy != nil
		probed, _ := probeTarget(container.ReadinessProbe)
		// A sidecar need not declare the ports that only its own pod uses.
		if probed.IntVal == port || (i != caller && keepsRunning && len(container.Ports) == 0) {
			return true
		}
	}

	if mentionsListenPort(c.set.podSettings(c.pod), port) {
		return true
	}

	number := regexp.MustCompile(fmt.Sprintf(`\b%d\b`, port))
	listens := func(l podconfig.Loopback) bool { return l.Listens && int32(l.Port) == port }
	return slices.ContainsFunc(c.settings, func(v podconfig.Value) bool {
		isInOtherContainer := v.ContainerIndex != caller && number.MatchString(v.Text)
		return isInOtherContainer || slices.ContainsFunc(podconfig.Loopbacks(v), listens)
	})
}
