//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	runtimeutil "k8s.io/kubernetes/pkg/kubelet/kuberuntime/util"
	kubeletutil "k8s.io/kubernetes/pkg/kubelet/util"

	"minato/internal/cluster/cni"
)

// sandboxConfig returns the configuration of a pod's sandbox (generatePodSandboxConfig of pkg/kubelet/kuberuntime).
func (g *podConfigGenerator) sandboxConfig(
	ctx context.Context, pod *v1.Pod, attempt uint32,
) (*cri.PodSandboxConfig, error) {
	if err := g.checkSandboxSupported(ctx, pod); err != nil {
		return nil, err
	}

	dns, err := g.dns.GetPodDNS(ctx, pod)
	if err != nil {
		return nil, fmt.Errorf("configure the DNS of the pod: %w", err)
	}

	hostname, err := g.kernelHostname(pod)
	if err != nil {
		return nil, err
	}

	config := &cri.PodSandboxConfig{
		Metadata: &cri.PodSandboxMetadata{
			Name:      pod.Name,
			Namespace: pod.Namespace,
			Uid:       string(pod.UID),
			Attempt:   attempt,
		},
		Hostname:     hostname,
		LogDirectory: g.runtime.logDir(identityOfPod(pod)),
		DnsConfig:    dns,
		Labels:       map[string]string{},
		Annotations:  map[string]string{},
		Linux: &cri.LinuxPodSandboxConfig{
			CgroupParent:    g.runtime.podCgroup(identityOfPod(pod)),
			Sysctls:         map[string]string{},
			SecurityContext: g.sandboxSecurityContext(pod),
		},
	}

	maps.Copy(config.Labels, pod.Labels)
	maps.Copy(config.Labels, g.runtime.podLabels(identityOfPod(pod)))
	maps.Copy(config.Annotations, pod.Annotations)

	// The CNI plugin chooses the network by these two annotations. Override any values that the pod has set, so that it
	// cannot join another node's network.
	config.Annotations[cni.AnnotationNode] = g.runtime.node
	delete(config.Annotations, cni.AnnotationHostNetwork)
	config.PortMappings = portMappings(pod)
	if pod.Spec.HostNetwork && !g.nodeIsHost {
		config.Annotations[cni.AnnotationHostNetwork] = "true"
	}

	if sc := pod.Spec.SecurityContext; sc != nil {
		for _, sysctl := range sc.Sysctls {
			config.Linux.Sysctls[sysctl.Name] = sysctl.Value
		}
	}
	return config, nil
}

// kernelHostname returns the hostname that the runtime sets in a sandbox. It is empty for a pod in the machine's own
// network namespace. Such a pod also shares the machine's hostname, so the runtime refuses to set another.
func (g *podConfigGenerator) kernelHostname(pod *v1.Pod) (string, error) {
	switch {
	case pod.Spec.HostNetwork && g.nodeIsHost:
		return "", nil
	case pod.Spec.HostNetwork:
		return g.runtime.node, nil
	}
	host, domain := podHostname(pod, g.clusterDomain)
	return kubeletutil.GetNodenameForKernel(host, domain, pod.Spec.SetHostnameAsFQDN)
}

// portMappings returns the hostPorts of a pod. With hostNetwork there are none to map, because the pod listens on the
// node's ports itself.
func portMappings(pod *v1.Pod) (mappings []*cri.PortMapping) {
	if pod.Spec.HostNetwork {
		return nil
	}

	for _, c := range longRunningContainers(pod) {
		for _, p := range c.Ports {
			if p.HostPort != 0 {
				mappings = append(mappings, &cri.PortMapping{
					Protocol:      cri.Protocol(cri.Protocol_value[string(p.Protocol)]),
					ContainerPort: p.ContainerPort,
					HostPort:      p.HostPort,
					HostIp:        p.HostIP,
				})
			}
		}
	}
	return mappings
}

// namespaceOptions returns the namespaces that the containers of a pod share. On a virtual node, a hostNetwork pod
// first gets its own network namespace, which the CNI plugin then replaces with the node's.
func (g *podConfigGenerator) namespaceOptions(pod *v1.Pod) *cri.NamespaceOption {
	network := cri.NamespaceMode_POD
	if pod.Spec.HostNetwork && g.nodeIsHost {
		network = cri.NamespaceMode_NODE
	}
	return &cri.NamespaceOption{
		Network: network,
		Ipc:     runtimeutil.IpcNamespaceForPod(pod),
		Pid:     runtimeutil.PidNamespaceForPod(pod),
	}
}

// sandboxSecurityContext returns the security context of the pause container.
func (g *podConfigGenerator) sandboxSecurityContext(pod *v1.Pod) *cri.LinuxSandboxSecurityContext {
	sc := cmp.Or(pod.Spec.SecurityContext, new(v1.PodSecurityContext))
	return &cri.LinuxSandboxSecurityContext{
		NamespaceOptions:         g.namespaceOptions(pod),
		Privileged:               kubecontainer.HasPrivilegedContainer(pod),
		Seccomp:                  &cri.SecurityProfile{ProfileType: cri.SecurityProfile_RuntimeDefault},
		RunAsUser:                int64Value(sc.RunAsUser),
		RunAsGroup:               int64Value(sc.RunAsGroup),
		SupplementalGroups:       supplementalGroups(sc),
		SupplementalGroupsPolicy: supplementalGroupsPolicy(sc),
		SelinuxOptions:           convertSELinuxOptions(sc.SELinuxOptions),
	}
}

// runtimeHandler is the only handler that minato configures in containerd.
const runtimeHandler = "runc"

// checkSandboxSupported returns an error for fields of a pod that minato would otherwise silently ignore.
func (g *podConfigGenerator) checkSandboxSupported(ctx context.Context, pod *v1.Pod) error {
	if pod.Spec.HostUsers != nil && !*pod.Spec.HostUsers {
		return errors.New("minato does not support user namespaces; remove hostUsers: false")
	}
	if len(pod.Spec.ResourceClaims) > 0 {
		return errors.New("minato does not support devices; remove resourceClaims")
	}
	if pod.Spec.RuntimeClassName == nil || *pod.Spec.RuntimeClassName == "" {
		return nil
	}

	class, err := g.client.NodeV1().RuntimeClasses().Get(ctx, *pod.Spec.RuntimeClassName, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return fmt.Errorf("RuntimeClass %q not found", *pod.Spec.RuntimeClassName)
	case err != nil:
		return fmt.Errorf("RuntimeClass %q: %w", *pod.Spec.RuntimeClassName, err)
	case class.Handler != runtimeHandler:
		return fmt.Errorf("RuntimeClass %q needs handler %q, but minato supports only %s", class.Name, class.Handler,
			runtimeHandler)
	}
	return nil
}
