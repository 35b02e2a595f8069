package manifest

import (
	"fmt"
	"regexp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/podconfig"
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
			if !p.declaresAllPorts(svc.Spec.Ports[index : index+1]) { // declared, but with another protocol
				return ""
			}
		case len(ports) == 0:
			reason = fmt.Sprintf("%s declares no ports", p.owner.objectKey)
		case mentionsListenPort(s.podSettings(p), port):
			reason = fmt.Sprintf("%s does not declare port %d, but its settings name it", p.owner.objectKey, port)
		case p.declaresAnyPort(svc.Spec.Ports) && s.imageDeclaresPort(p, port):
			reason = fmt.Sprintf("%s does not declare port %d, but another workload with the same image does",
				p.owner.objectKey, port)
		default:
			return ""
		}
	}
	return reason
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
