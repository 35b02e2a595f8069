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
func (s *Set) UnknownPortReason(namespace, name string, index int) (why string) {
	svc := s.service(namespace, name)
	if svc == nil || index >= len(svc.Spec.Ports) || svc.Spec.Ports[index].TargetPort.IntVal == 0 {
		return ""
	}

	port := svc.Spec.Ports[index].TargetPort.IntVal
	for _, p := range s.selected(svc) {
		switch ports := p.ports(); {
		case slices.ContainsFunc(ports, func(own corev1.ContainerPort) bool { return own.ContainerPort == port }):
			if !p.declares(svc.Spec.Ports[index : index+1]) { // but for another protocol
				return ""
			}
		case len(ports) == 0:
			why = fmt.Sprintf("%s declares no ports", p.owner.key)
		case listensAt(s.settingsOf(p), port):
			why = fmt.Sprintf("%s does not declare port %d, but its settings name it", p.owner.key, port)
		case p.declaresSome(svc.Spec.Ports) && s.imageDeclares(p, port):
			why = fmt.Sprintf("%s does not declare port %d, but another workload with the same image does", p.owner.key, port)
		default:
			return ""
		}
	}
	return why
}

func (p *pod) declaresSome(ports []corev1.ServicePort) bool {
	return slices.ContainsFunc(ports, func(one corev1.ServicePort) bool { return p.declares([]corev1.ServicePort{one}) })
}

// imageDeclares reports whether a container in the pod's namespace declares a port, and has one of the pod's images.
func (s *Set) imageDeclares(p *pod, port int32) bool {
	for _, other := range s.pods[p.Namespace] {
		for _, c := range other.Spec.Containers {
			if slices.ContainsFunc(c.Ports, func(own corev1.ContainerPort) bool { return own.ContainerPort == port }) &&
				slices.ContainsFunc(p.Spec.Containers, func(own corev1.Container) bool { return own.Image == c.Image }) {
				return true
			}
		}
	}
	return false
}

// listensAt reports whether settings look as if they opened a port, as in "--metrics-port 9090" or "addr: 0.0.0.0:80".
// The port of another host does not count.
func listensAt(texts []string, port int32) bool {
	const before = `(?i)((port|listen)\w*["']?[\s:=]+["']?|(^|[\s="',]|0\.0\.0\.0|\[::\]|[*+)}]):)`
	return slices.ContainsFunc(texts, regexp.MustCompile(fmt.Sprint(before, port, `\b`)).MatchString)
}

// settingsOf returns the command lines of a pod, its environment, and the ConfigMaps that it uses.
func (s *Set) settingsOf(p *pod) (all []string) {
	configMap := func(name string) *corev1.ConfigMap {
		if o := s.byKey[key{"ConfigMap", p.Namespace, name}]; o != nil && !o.rejected {
			return o.typed.(*corev1.ConfigMap)
		}
		return nil
	}
	for _, v := range podconfig.Values(p.Pod, configMap) {
		all = append(all, v.Name+"="+v.Text, v.Name+"="+v.Unexpanded)
	}
	return all
}
