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

// ConvertPod extracts the properties of a pod that affect connections to and from it.
func ConvertPod(pod *corev1.Pod) model.Pod {
	out := model.Pod{
		Namespace:      pod.Namespace,
		Name:           pod.Name,
		Node:           pod.Spec.NodeName,
		HostNetwork:    pod.Spec.HostNetwork,
		Phase:          string(pod.Status.Phase),
		Labels:         pod.Labels,
		DNSPolicy:      string(cmp.Or(pod.Spec.DNSPolicy, corev1.DNSClusterFirst)),
		Owner:          describeOwner(pod),
		NotReadyReason: DiagnosePod(pod).Message,
		Hostname:       pod.Spec.Hostname,
		Subdomain:      pod.Spec.Subdomain,
		StockImage:     stockImageName(pod),
		ServiceAccount: cmp.Or(pod.Spec.ServiceAccountName, "default"),
	}

	out.Addr, _ = netip.ParseAddr(pod.Status.PodIP) // invalid if the pod has not started yet
	out.NodeAddr, _ = netip.ParseAddr(pod.Status.HostIP)
	for _, ip := range pod.Status.PodIPs {
		if addr, err := netip.ParseAddr(ip.IP); err == nil && addr != out.Addr {
			out.SecondaryAddr = addr
		}
	}

	for i := range pod.Spec.Containers {
		addContainer(&out, &pod.Spec.Containers[i])
	}
	for i := range pod.Spec.InitContainers {
		container := &pod.Spec.InitContainers[i]
		if container.RestartPolicy != nil { // a sidecar, which keeps running
			addContainer(&out, container)
		} else {
			out.Containers = append(out.Containers, container.Name)
		}
	}

	addContainerFailures(&out, pod)
	addDNSSettings(&out, &pod.Spec)
	return out
}

// addContainerFailures records a crashed container, and the first failing network probe, of a pod in out.
func addContainerFailures(out *model.Pod, pod *corev1.Pod) {
	for _, status := range pod.Status.ContainerStatuses {
		lastExit := cmp.Or(status.State.Terminated, status.LastTerminationState.Terminated)
		if !status.Ready && lastExit != nil && lastExit.ExitCode != 0 {
			out.CrashedContainer = status.Name
		}

		container, probe := probeBlockingReadiness(pod, status)
		if probe == nil || out.NotReadyReason == "" || out.FailingProbe.Port != 0 {
			continue
		}
		if port, _ := probeTarget(container, probe); port != 0 {
			out.FailingProbe = convertProbe(probe, port)
		}
	}
}

// addContainer adds the name, proxy settings, ports and probes of a container to pod.
func addContainer(pod *model.Pod, container *corev1.Container) {
	pod.Containers = append(pod.Containers, container.Name)
	addProxyEnv(pod, container)

	for _, port := range container.Ports {
		protocol, _ := source.ParseProtocol(port.Protocol) // the API accepts only known protocols
		pod.Ports = append(pod.Ports, model.Port{Name: port.Name, Protocol: protocol, Port: uint16(port.ContainerPort)})
		if port.HostPort == 0 {
			continue
		}

		hostIP, _ := netip.ParseAddr(port.HostIP) // invalid if the port listens on all addresses
		pod.HostPorts = append(pod.HostPorts, model.HostPort{
			Addr:     hostIP,
			Port:     uint16(port.HostPort),
			Protocol: protocol,
			PodPort:  uint16(port.ContainerPort),
		})
	}

	for _, probe := range []*corev1.Probe{container.ReadinessProbe, container.LivenessProbe, container.StartupProbe} {
		if port, _ := probeTarget(container, probe); port != 0 {
			pod.Probes = append(pod.Probes, convertProbe(probe, port))
		}
	}
}

// addProxyEnv copies the HTTP proxy variables of a container to pod. If the value of no_proxy cannot be determined, it
// assumes "*", which exempts all hosts.
func addProxyEnv(pod *model.Pod, container *corev1.Container) {
	if len(container.EnvFrom) > 0 {
		pod.NoProxy = cmp.Or(pod.NoProxy, "*") // envFrom may set no_proxy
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
}

// convertProbe converts a network probe whose port has been resolved to a number.
func convertProbe(probe *corev1.Probe, port uint16) model.PodProbe {
	httpGet := probe.HTTPGet
	switch {
	case httpGet != nil && httpGet.Scheme == corev1.URISchemeHTTPS:
		return model.PodProbe{Port: port, Kind: model.ProbeHTTPS, Path: cmp.Or(httpGet.Path, "/")}
	case httpGet != nil:
		return model.PodProbe{Port: port, Kind: model.ProbeHTTP, Path: cmp.Or(httpGet.Path, "/")}
	case probe.GRPC != nil:
		return model.PodProbe{Port: port, Kind: model.ProbeGRPC}
	}
	return model.PodProbe{Port: port}
}

// probeTarget returns the pod port that a probe connects to, and a description of the probe for users. The port is 0 if
// the probe is nil, runs a command, or connects to another host.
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

	// Resolve a named port. IntValue returns 0 for a name that the container does not have.
	for _, p := range container.Ports {
		if target.Type == intstr.String && p.Name == target.StrVal {
			return uint16(p.ContainerPort), description
		}
	}
	return uint16(target.IntValue()), description
}

// addDNSSettings copies the hostAliases and dnsConfig of spec to pod.
func addDNSSettings(pod *model.Pod, spec *corev1.PodSpec) {
	for _, alias := range spec.HostAliases {
		addr, err := netip.ParseAddr(alias.IP)
		if err != nil {
			continue
		}

		if pod.HostAliases == nil {
			pod.HostAliases = map[string][]netip.Addr{}
		}
		for _, hostname := range alias.Hostnames {
			hostname = strings.ToLower(hostname)
			pod.HostAliases[hostname] = append(pod.HostAliases[hostname], addr)
		}
	}

	if spec.DNSConfig == nil {
		return
	}

	pod.Nameservers = spec.DNSConfig.Nameservers
	pod.Searches = spec.DNSConfig.Searches
	for _, option := range spec.DNSConfig.Options {
		if option.Name == "ndots" && option.Value != nil {
			ndots, _ := strconv.Atoi(*option.Value) // not validated by the API; resolvers treat an invalid number as 0
			pod.Ndots = &ndots
		}
	}
}

// describeOwner returns the kind and name of the workload that owns a pod, or "" if there is none.
func describeOwner(pod *corev1.Pod) string {
	ref := metav1.GetControllerOfNoCopy(pod)
	if ref == nil {
		return ""
	}

	// The ReplicaSets of a Deployment are named after the Deployment and the pod template hash.
	hash := pod.Labels[appsv1.DefaultDeploymentUniqueLabelKey]
	deployment, hasHash := strings.CutSuffix(ref.Name, "-"+hash)
	if hasHash && ref.Kind == "ReplicaSet" {
		return "Deployment " + deployment
	}
	return ref.Kind + " " + ref.Name
}

// stockImageName returns the name of the official image that a single-container pod runs, such as "nginx". It returns
// "" for any other image, and if the pod has settings that could change the image's default port.
func stockImageName(pod *corev1.Pod) string {
	if len(pod.Spec.Containers) != 1 {
		return ""
	}
	container := &pod.Spec.Containers[0]
	if mayOverridePort(container) {
		return ""
	}

	// An image reference has the form REPOSITORY/NAME:TAG@DIGEST. Official images have no repository, or "library".
	image, _, _ := strings.Cut(container.Image, "@")
	repository, nameAndTag := path.Split(image)
	if repository != "" && path.Base(repository) != "library" {
		return ""
	}

	name, _, _ := strings.Cut(nameAndTag, ":")
	return name
}

// mayOverridePort reports whether a container has arguments, configuration files or environment variables that could
// change the port on which its image listens.
func mayOverridePort(container *corev1.Container) bool {
	isConfigMount := func(m corev1.VolumeMount) bool {
		return strings.Contains(m.MountPath, "conf") || strings.HasPrefix(m.MountPath, "/etc")
	}
	isPortVariable := func(e corev1.EnvVar) bool { return strings.Contains(e.Name, "PORT") }

	return len(container.Command)+len(container.Args)+len(container.EnvFrom) > 0 ||
		slices.ContainsFunc(container.VolumeMounts, isConfigMount) ||
		slices.ContainsFunc(container.Env, isPortVariable)
}
