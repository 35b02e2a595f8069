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
		Owner:          owner(o),
		NotReadyReason: DiagnosePod(o).Message,
		Hostname:       o.Spec.Hostname,
		Subdomain:      o.Spec.Subdomain,
		StockImage:     stockImage(o),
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
		if c, probe := unpassed(o, s); probe != nil && p.NotReadyReason != "" && p.FailingProbe.Port == 0 {
			if port, _ := probed(c, probe); port != 0 {
				p.FailingProbe = podProbe(probe, port)
			}
		}
	}

	addResolver(&p, &o.Spec)
	return p
}

func addContainer(p *model.Pod, c *corev1.Container) {
	p.Containers = append(p.Containers, c.Name)
	if len(c.EnvFrom) > 0 {
		p.NoProxy = cmp.Or(p.NoProxy, "*") // it may come from there
	}

	for _, e := range c.Env {
		switch strings.ToLower(e.Name) {
		case "http_proxy":
			p.HTTPProxy = e.Value
		case "https_proxy":
			p.HTTPSProxy = e.Value
		case "no_proxy":
			p.NoProxy = e.Value
			if e.ValueFrom != nil || strings.Contains(e.Value, "$") {
				p.NoProxy = "*"
			}
		}
	}

	for _, port := range c.Ports {
		protocol, _ := source.ParseProtocol(port.Protocol) // the API allows only known ones
		p.Ports = append(p.Ports, model.Port{Name: port.Name, Protocol: protocol, Port: uint16(port.ContainerPort)})
		if port.HostPort != 0 {
			at, _ := netip.ParseAddr(port.HostIP) // invalid if the port listens at every address
			p.HostPorts = append(p.HostPorts, model.HostPort{
				Addr:     at,
				Port:     uint16(port.HostPort),
				Protocol: protocol,
				PodPort:  uint16(port.ContainerPort),
			})
		}
	}

	for _, probe := range []*corev1.Probe{c.ReadinessProbe, c.LivenessProbe, c.StartupProbe} {
		if port, _ := probed(c, probe); port != 0 {
			p.Probes = append(p.Probes, podProbe(probe, port))
		}
	}
}

func podProbe(probe *corev1.Probe, port uint16) model.PodProbe {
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

// probed returns the port at the pod's own address that a probe connects to, or 0, and the probe in words.
func probed(c *corev1.Container, probe *corev1.Probe) (port uint16, text string) {
	var at intstr.IntOrString
	var host string
	switch {
	case probe == nil:
		return 0, ""
	case probe.HTTPGet != nil:
		at = probe.HTTPGet.Port
		host = probe.HTTPGet.Host
		text = fmt.Sprintf("GET %s at port %s", cmp.Or(probe.HTTPGet.Path, "/"), &at)
	case probe.TCPSocket != nil:
		at = probe.TCPSocket.Port
		host = probe.TCPSocket.Host
		text = "a connection to port " + at.String()
	case probe.GRPC != nil:
		at = intstr.FromInt32(probe.GRPC.Port)
		text = "gRPC at port " + at.String()
	default:
		return 0, "a command"
	}

	if host != "" {
		return 0, text
	}

	for _, p := range c.Ports {
		if at.Type == intstr.String && p.Name == at.StrVal {
			return uint16(p.ContainerPort), text
		}
	}
	return uint16(at.IntValue()), text
}

func addResolver(p *model.Pod, spec *corev1.PodSpec) {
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

// owner names the workload of a pod. A Deployment names its ReplicaSets after itself and the hash in the pod's labels.
func owner(o *corev1.Pod) string {
	ref := metav1.GetControllerOfNoCopy(o)
	if ref == nil {
		return ""
	}
	name, hashed := strings.CutSuffix(ref.Name, "-"+o.Labels[appsv1.DefaultDeploymentUniqueLabelKey])
	if hashed && ref.Kind == "ReplicaSet" {
		return "Deployment " + name
	}
	return ref.Kind + " " + ref.Name
}

// stockImage returns the name of the official image that a pod runs, if nothing in the pod can change its port.
func stockImage(o *corev1.Pod) string {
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
