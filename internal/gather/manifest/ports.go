package manifest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/podconfig"
	"minato/internal/model"
)

// UnknownPortReason explains why a Service's pods may listen on a targetPort that they do not declare. Kubernetes does
// not require containers to declare their ports. index is the position of the port in the Service's spec.ports.
//
// It returns "" if all pods declare the port, or if a pod declares only other ports and nothing suggests that it
// listens on this one.
func (s *Set) UnknownPortReason(namespace, name string, index int) (reason string) {
	svc := s.lookupService(namespace, name)
	if svc == nil || index >= len(svc.Spec.Ports) || svc.Spec.Ports[index].TargetPort.IntVal == 0 {
		return ""
	}

	port := svc.Spec.Ports[index].TargetPort.IntVal
	for _, p := range s.selectedPods(svc) {
		ports := p.containerPorts()
		switch {
		case hasPortNumber(ports, port):
			if p.declaresAllPorts(svc.Spec.Ports[index : index+1]) {
				continue
			}
			if !p.mayOnlyOmitProtocol(svc.Spec.Ports[index]) {
				return ""
			}
			reason = fmt.Sprintf("%s declares port %d without a protocol", p.owner.objectKey, port)
		case len(ports) == 0:
			reason = fmt.Sprintf("%s declares no ports", p.owner.objectKey)
		case p.hasPortsOnlyInSidecars():
			reason = fmt.Sprintf("%s declares only the ports of a sidecar", p.owner.objectKey)
		case mentionsListenPort(s.podSettings(p), port):
			reason = fmt.Sprintf("%s does not declare port %d, but its settings name it", p.owner.objectKey, port)
		case svc.Spec.Ports[index].Protocol == corev1.ProtocolTCP && p.hasExecProbeOnPort(port):
			reason = fmt.Sprintf("%s does not declare port %d, but a probe's command connects to it", p.owner.objectKey, port)
		case p.declaresAnyPort(svc.Spec.Ports) && s.imageDeclaresPort(p, port):
			reason = fmt.Sprintf("%s does not declare port %d, but another workload with the same image does",
				p.owner.objectKey, port)
		default:
			return ""
		}
	}
	return reason
}

// sidecarNamePattern matches the names of containers that usually serve beside the application.
var sidecarNamePattern = regexp.MustCompile(`rbac-proxy|sidecar|exporter|reloader`)

// hasPortsOnlyInSidecars reports whether p has a container for the application, which declares no ports.
func (p *pod) hasPortsOnlyInSidecars() bool {
	hasApplication := false
	for _, c := range p.Spec.Containers {
		if sidecarNamePattern.MatchString(c.Name) {
			continue
		}
		if len(c.Ports) > 0 {
			return false
		}
		hasApplication = true
	}
	return hasApplication
}

// tcpNamePattern matches the name of a port whose protocol runs only over TCP. HTTP/3 uses UDP.
var tcpNamePattern = regexp.MustCompile(`(?i)\b(tcp|grpc|http2|h2c)\b`)

// mayOnlyOmitProtocol reports whether p declares the target of a UDP or SCTP port without a protocol, and nothing else
// shows that the program uses TCP there. The default of TCP in a containerPort has no effect on connections.
func (p *pod) mayOnlyOmitProtocol(port corev1.ServicePort) bool {
	number := port.TargetPort.IntVal
	names := port.Name + " " + ptr.Deref(port.AppProtocol, "")
	if port.Protocol == corev1.ProtocolTCP || tcpNamePattern.MatchString(names) || p.hasProbeOnPort(number) ||
		model.IsCommonWebPort(uint16(number)) {
		return false
	}

	for _, c := range p.writtenContainers() {
		for _, declared := range c.Ports {
			if declared.ContainerPort == number {
				return declared.Protocol == "" && !tcpNamePattern.MatchString(declared.Name)
			}
		}
	}
	return false
}

// writtenContainers returns the containers of p without the API's defaults.
func (p *pod) writtenContainers() []corev1.Container {
	if p.owner.kind == "Pod" {
		return document.DecodeLenient[corev1.Pod](p.owner.json).Spec.Containers
	}
	return document.DecodeLenient[workloadManifest](p.owner.json).Spec.Template.Spec.Containers
}

// execProbeTargetPattern matches the port in a probe's command, as in `curl localhost:8081` or `nc -z 127.0.0.1 2181`.
var execProbeTargetPattern = regexp.MustCompile(`(?:localhost|127\.0\.0\.1|\[::1\])[: ](\d+)\b`)

// hasExecProbeOnPort reports whether the command of one of p's probes connects to a port of the pod.
func (p *pod) hasExecProbeOnPort(number int32) bool {
	isNumber := func(match []string) bool { return match[1] == fmt.Sprint(number) }
	return p.hasProbe(func(probe *corev1.Probe) bool {
		if probe.Exec == nil {
			return false
		}
		command := strings.Join(probe.Exec.Command, " ")
		return slices.ContainsFunc(execProbeTargetPattern.FindAllStringSubmatch(command, -1), isNumber)
	})
}

// hasProbeOnPort reports whether a probe of any kind connects to a port of the pod.
func (p *pod) hasProbeOnPort(number int32) bool {
	return p.hasExecProbeOnPort(number) || p.hasProbe(func(probe *corev1.Probe) bool {
		port, _ := probeTarget(probe)
		return resolvePort(port, p.containerPorts()) == number
	})
}

func (p *pod) hasProbe(matches func(*corev1.Probe) bool) bool {
	for _, c := range p.Spec.Containers {
		for _, probe := range []*corev1.Probe{c.StartupProbe, c.ReadinessProbe, c.LivenessProbe} {
			if probe != nil && matches(probe) {
				return true
			}
		}
	}
	return false
}

func hasPortNumber(ports []corev1.ContainerPort, number int32) bool {
	return slices.ContainsFunc(ports, func(port corev1.ContainerPort) bool { return port.ContainerPort == number })
}

func (p *pod) declaresAnyPort(ports []corev1.ServicePort) bool {
	return slices.ContainsFunc(ports, func(port corev1.ServicePort) bool {
		return p.declaresAllPorts([]corev1.ServicePort{port})
	})
}

// imageDeclaresPort reports whether any container in p's namespace runs one of p's images and declares the port.
func (s *Set) imageDeclaresPort(p *pod, port int32) bool {
	for _, other := range s.podsByNamespace[p.Namespace] {
		for _, c := range other.Spec.Containers {
			hasSameImage := func(container corev1.Container) bool { return container.Image == c.Image }
			if hasPortNumber(c.Ports, port) && slices.ContainsFunc(p.Spec.Containers, hasSameImage) {
				return true
			}
		}
	}
	return false
}

// mentionsListenPort reports whether any of the texts appears to configure port as a listening port, as in
// "--metrics-port 9090" or "addr: 0.0.0.0:80". Ports of other hosts do not match.
func mentionsListenPort(texts []string, port int32) bool {
	const before = `(?i)((port|listen)\w*["']?[\s:=]+["']?|(^|[\s="',]|0\.0\.0\.0|\[::\]|[*+)}]):)`
	pattern := regexp.MustCompile(fmt.Sprint(before, port, `\b`))
	return slices.ContainsFunc(texts, pattern.MatchString)
}

// podSettings returns the command lines of a pod, its environment, and the ConfigMaps that it uses.
func (s *Set) podSettings(p *pod) (settings []string) {
	for _, v := range s.containerSettings(p) {
		settings = append(settings, v.Name+"="+v.Text, v.Name+"="+v.Unexpanded)
	}
	return settings
}

func (s *Set) containerSettings(p *pod) []podconfig.Value {
	configMap := func(name string) *corev1.ConfigMap {
		if o := s.byKey[objectKey{"ConfigMap", p.Namespace, name}]; o != nil && !o.rejected {
			return o.typed.(*corev1.ConfigMap)
		}
		return nil
	}
	return podconfig.ContainerSettings(p.Pod, configMap)
}
