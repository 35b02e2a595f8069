package kube

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/model"
	"minato/internal/source"
)

// ConvertPod extracts the facts about a pod that matter for connections to and from it.
func ConvertPod(o *corev1.Pod) model.Pod {
	p := model.Pod{
		Namespace:      o.Namespace,
		Name:           o.Name,
		Node:           o.Spec.NodeName,
		HostNetwork:    o.Spec.HostNetwork,
		Phase:          string(o.Status.Phase),
		Labels:         o.Labels,
		DNSPolicy:      string(cmp.Or(o.Spec.DNSPolicy, corev1.DNSClusterFirst)),
		Owner:          describeOwner(o),
		NotReadyReason: DiagnosePod(o).Message,
		Hostname:       o.Spec.Hostname,
		Subdomain:      o.Spec.Subdomain,
		StockImage:     stockImageName(o),
		ServiceAccount: cmp.Or(o.Spec.ServiceAccountName, "default"),
	}

	p.Addr, _ = netip.ParseAddr(o.Status.PodIP) // invalid if the pod has not started yet
	p.NodeAddr, _ = netip.ParseAddr(o.Status.HostIP)
	for _, ip := range o.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil && a != p.Addr {
			p.SecondaryAddr = a
		}
	}

	for i := range o.Spec.Containers {
		addContainer(&p, &o.Spec.Containers[i])
	}

	for i := range o.Spec.InitContainers {
		if c := &o.Spec.InitContainers[i]; c.RestartPolicy != nil { // a sidecar, which keeps running
			addContainer(&p, c)
		} else {
			p.Containers = append(p.Containers, c.Name)
		}
	}

	for _, s := range o.Status.ContainerStatuses {
		last := cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated)
		if !s.Ready && last != nil && last.ExitCode != 0 {
			p.CrashedContainer = s.Name
		}
		if c, probe := pendingProbe(o, s); probe != nil && p.NotReadyReason != "" && p.FailingProbe.Port == 0 {
			if port, _ := probeTarget(c, probe); port != 0 {
				p.FailingProbe = convertProbe(probe, port)
			}
		}
	}

	addDNSSettings(&p, &o.Spec)
	return p
}

func addContainer(pod *model.Pod, container *corev1.Container) {
	pod.Containers = append(pod.Containers, container.Name)
	if len(container.EnvFrom) > 0 {
		pod.NoProxy = cmp.Or(pod.NoProxy, "*") // it may come from there
	}

	for _, env := range container.Env {
		switch strings.ToLower(env.Name) {
		case "http_proxy":
			pod.HTTPProxy = env.Value
		case "https_proxy":
			pod.HTTPSProxy = env.Value
		case "no_proxy":
			pod.NoProxy = env.Value
			if env.ValueFrom != nil || strings.Contains(env.Value, "$") {
				pod.NoProxy = "*"
			}
		}
	}

	for _, port := range container.Ports {
		protocol, _ := source.ParseProtocol(port.Protocol) // the API allows only known ones
		pod.Ports = append(pod.Ports, model.Port{Name: port.Name, Protocol: protocol, Port: uint16(port.ContainerPort)})
		if port.HostPort != 0 {
			hostIP, _ := netip.ParseAddr(port.HostIP) // invalid if the port listens at every address
			pod.HostPorts = append(pod.HostPorts, model.HostPort{
				Addr:     hostIP,
				Port:     uint16(port.HostPort),
				Protocol: protocol,
				PodPort:  uint16(port.ContainerPort),
			})
		}
	}

	for _, probe := range []*corev1.Probe{container.ReadinessProbe, container.LivenessProbe, container.StartupProbe} {
		if port, _ := probeTarget(container, probe); port != 0 {
			pod.Probes = append(pod.Probes, convertProbe(probe, port))
		}
	}
}

func convertProbe(probe *corev1.Probe, port uint16) model.PodProbe {
	switch get := probe.HTTPGet; {
	case get != nil && get.Scheme == corev1.URISchemeHTTPS:
		return model.PodProbe{Port: port, Kind: model.ProbeHTTPS, Path: cmp.Or(get.Path, "/")}
	case get != nil:
		return model.PodProbe{Port: port, Kind: model.ProbeHTTP, Path: cmp.Or(get.Path, "/")}
	case probe.GRPC != nil:
		return model.PodProbe{Port: port, Kind: model.ProbeGRPC}
	}
	return model.PodProbe{Port: port}
}

// probeTarget returns the port at the pod's own address that a probe connects to, or 0, and the probe in words.
func probeTarget(container *corev1.Container, probe *corev1.Probe) (port uint16, description string) {
	var target intstr.IntOrString
	var host string
	switch {
	case probe == nil:
		return 0, ""
	case probe.HTTPGet != nil:
		target = probe.HTTPGet.Port
		host = probe.HTTPGet.Host
		description = fmt.Sprintf("GET %s at port %s", cmp.Or(probe.HTTPGet.Path, "/"), &target)
	case probe.TCPSocket != nil:
		target = probe.TCPSocket.Port
		host = probe.TCPSocket.Host
		description = "a connection to port " + target.String()
	case probe.GRPC != nil:
		target = intstr.FromInt32(probe.GRPC.Port)
		description = "gRPC at port " + target.String()
	default:
		return 0, "a command"
	}

	if host != "" {
		return 0, description
	}

	for _, p := range container.Ports {
		if target.Type == intstr.String && p.Name == target.StrVal {
			return uint16(p.ContainerPort), description
		}
	}
	return uint16(target.IntValue()), description
}

func addDNSSettings(p *model.Pod, spec *corev1.PodSpec) {
	for _, alias := range spec.HostAliases {
		a, err := netip.ParseAddr(alias.IP)
		if err != nil {
			continue
		}
		if p.HostAliases == nil {
			p.HostAliases = map[string][]netip.Addr{}
		}
		for _, name := range alias.Hostnames {
			p.HostAliases[strings.ToLower(name)] = append(p.HostAliases[strings.ToLower(name)], a)
		}
	}

	if c := spec.DNSConfig; c != nil {
		p.Nameservers, p.Searches = c.Nameservers, c.Searches
		for _, option := range c.Options {
			if option.Name == "ndots" && option.Value != nil {
				n, _ := strconv.Atoi(*option.Value) // not validated by the API; resolvers treat bad numbers as 0
				p.Ndots = &n
			}
		}
	}
}

// describeOwner names the workload of a pod. A Deployment names its ReplicaSets after itself and the hash in the pod's labels.
func describeOwner(pod *corev1.Pod) string {
	ref := metav1.GetControllerOfNoCopy(pod)
	if ref == nil {
		return ""
	}
	name, hasHash := strings.CutSuffix(ref.Name, "-"+pod.Labels[appsv1.DefaultDeploymentUniqueLabelKey])
	if hasHash && ref.Kind == "ReplicaSet" {
		return "Deployment " + name
	}
	return ref.Kind + " " + ref.Name
}

// stockImageName returns the name of the official image that a pod runs, if nothing in the pod can change its port.
func stockImageName(o *corev1.Pod) string {
	if len(o.Spec.Containers) != 1 {
		return ""
	}

	c := &o.Spec.Containers[0]
	configures := func(m corev1.VolumeMount) bool {
		return strings.Contains(m.MountPath, "conf") || strings.HasPrefix(m.MountPath, "/etc")
	}

	sets := func(e corev1.EnvVar) bool { return strings.Contains(e.Name, "PORT") }
	if len(c.Command)+len(c.Args)+len(c.EnvFrom) > 0 || slices.ContainsFunc(c.VolumeMounts, configures) ||
		slices.ContainsFunc(c.Env, sets) {
		return ""
	}

	image, _, _ := strings.Cut(c.Image, "@")
	folder, name := path.Split(image)
	if folder != "" && path.Base(folder) != "library" {
		return ""
	}

	name, _, _ = strings.Cut(name, ":")
	return name
}
