package manifest

import (
	"fmt"
	"regexp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/podconfig"
)

// UnknownPortReason says why the files do not show whether the pods of a Service listen at the target of one of its
// ports. Kubernetes does not require that containers declare their ports. It returns "" if all pods declare the port,
// or if one declares only others and nothing else speaks for the port.
func (s *Set) UnknownPortReason(namespace, name string, index int) (reason string) {
	svc := s.lookupService(namespace, name)
	if svc == nil || index >= len(svc.Spec.Ports) || svc.Spec.Ports[index].TargetPort.IntVal == 0 {
		return ""
	}

	port := svc.Spec.Ports[index].TargetPort.IntVal
	for _, p := range s.selectedPods(svc) {
		switch ports := p.containerPorts(); {
		case slices.ContainsFunc(ports, func(own corev1.ContainerPort) bool { return own.ContainerPort == port }):
			if !p.declaresAllPorts(svc.Spec.Ports[index : index+1]) { // but for another protocol
				return ""
			}
		case len(ports) == 0:
			reason = fmt.Sprintf("%s declares no ports", p.owner.objectKey)
		case mentionsListenPort(s.podSettings(p), port):
			reason = fmt.Sprintf("%s does not declare port %d, but its settings name it", p.owner.objectKey, port)
		case p.declaresAnyPort(svc.Spec.Ports) && s.imageDeclaresPort(p, port):
			reason = fmt.Sprintf("%s does not declare port %d, but another workload with the same image does", p.owner.objectKey, port)
		default:
			return ""
		}
	}
	return reason
}

func (p *pod) declaresAnyPort(ports []corev1.ServicePort) bool {
	return slices.ContainsFunc(ports, func(port corev1.ServicePort) bool { return p.declaresAllPorts([]corev1.ServicePort{port}) })
}

// imageDeclaresPort reports whether a container in the pod's namespace declares a port, and has one of the pod's images.
func (s *Set) imageDeclaresPort(p *pod, port int32) bool {
	for _, other := range s.podsByNamespace[p.Namespace] {
		for _, c := range other.Spec.Containers {
			if slices.ContainsFunc(c.Ports, func(own corev1.ContainerPort) bool { return own.ContainerPort == port }) &&
				slices.ContainsFunc(p.Spec.Containers, func(own corev1.Container) bool { return own.Image == c.Image }) {
				return true
			}
		}
	}
	return false
}

// mentionsListenPort reports whether settings look as if they opened a port, as in "--metrics-port 9090" or "addr: 0.0.0.0:80".
// The port of another host does not count.
func mentionsListenPort(texts []string, port int32) bool {
	const before = `(?i)((port|listen)\w*["']?[\s:=]+["']?|(^|[\s="',]|0\.0\.0\.0|\[::\]|[*+)}]):)`
	return slices.ContainsFunc(texts, regexp.MustCompile(fmt.Sprint(before, port, `\b`)).MatchString)
}

// podSettings returns the command lines of a pod, its environment, and the ConfigMaps that it uses.
func (s *Set) podSettings(p *pod) (settings []string) {
	configMap := func(name string) *corev1.ConfigMap {
		if o := s.byKey[objectKey{"ConfigMap", p.Namespace, name}]; o != nil && !o.rejected {
			return o.typed.(*corev1.ConfigMap)
		}
		return nil
	}
	for _, v := range podconfig.Values(p.Pod, configMap) {
		settings = append(settings, v.Name+"="+v.Text, v.Name+"="+v.Unexpanded)
	}
	return settings
}
