package statuswriter

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"

	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

// A pod's hostPort takes precedence over the Ingress proxy for all connections to the node's address. That includes
// connections to the proxy Service that another node has forwarded. A node with such a pod is therefore removed from
// the Service's endpoints.

// HostPortIndex finds the pods that use TCP hostPorts, by node. It is safe for concurrent use.
type HostPortIndex struct{ pods cache.Indexer }

const hostPortIndexName = "pods with hostPorts by node"

// WatchHostPorts adds a HostPortIndex to a pod informer. It calls changed when a pod with a hostPort appears or goes
// away.
func WatchHostPorts(pods cache.SharedIndexInformer, changed func()) (*HostPortIndex, error) {
	indexByNode := func(o any) ([]string, error) {
		if pod, ok := o.(*corev1.Pod); ok && len(hostPorts(pod)) > 0 {
			return []string{pod.Spec.NodeName}, nil
		}
		return nil, nil
	}

	err := pods.AddIndexers(cache.Indexers{hostPortIndexName: indexByNode})
	if err == nil {
		_, err = pods.AddEventHandler(cache.FilteringResourceEventHandler{
			FilterFunc: func(o any) bool {
				pod, ok := o.(*corev1.Pod)
				return !ok || len(hostPorts(pod)) > 0 // o is not a Pod if it is the tombstone of a missed deletion
			},
			Handler: cache.ResourceEventHandlerFuncs{
				AddFunc:    func(any) { changed() },
				DeleteFunc: func(any) { changed() },
			},
		})
	}
	if err != nil {
		return nil, fmt.Errorf("watch the hostPorts of pods: %w", err)
	}
	return &HostPortIndex{pods.GetIndexer()}, nil
}

// hostPorts returns the TCP hostPorts of a scheduled pod's containers and sidecars.
func hostPorts(pod *corev1.Pod) (ports []corev1.ContainerPort) {
	terminated := pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
	if pod.Spec.NodeName == "" || pod.Spec.HostNetwork || terminated {
		return nil
	}

	for i, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		if i >= len(pod.Spec.Containers) && c.RestartPolicy == nil {
			continue // an init container without a restart policy is not a sidecar
		}
		for _, p := range c.Ports {
			if p.HostPort != 0 && p.Protocol == corev1.ProtocolTCP {
				ports = append(ports, p)
			}
		}
	}
	return ports
}

type hostPortConflict struct {
	pod  model.ConfigObject
	node string
	port int32
}

// findConflicts returns the hostPorts that collide with the ports of the proxy on a node. h may be nil.
func (h *HostPortIndex) findConflicts(node proxyNode) (conflicts []hostPortConflict) {
	if h == nil {
		return nil
	}

	pods, _ := h.pods.ByIndex(hostPortIndexName, node.Name) // fails only for an unknown index
	for _, o := range pods {
		pod := o.(*corev1.Pod)
		for _, p := range hostPorts(pod) {
			// A hostPort without a specific hostIP applies to all addresses of the node.
			hostIP, err := netip.ParseAddr(p.HostIP)
			onNodeAddr := err != nil || hostIP.IsUnspecified() || slices.Contains(node.Addrs, hostIP)
			isProxyPort := p.HostPort == int32(node.ports.HTTP) || p.HostPort == int32(node.ports.HTTPS)
			if !onNodeAddr || !isProxyPort {
				continue
			}

			conflicts = append(conflicts, hostPortConflict{
				pod:  model.ConfigObject{APIVersion: "v1", Kind: "Pod", Name: model.NameOf(pod), UID: string(pod.UID)},
				node: node.Name,
				port: p.HostPort,
			})
		}
	}
	return conflicts
}

// excludeConflictingNodes removes the nodes on which a pod's hostPort collides with the proxy, and records one Event
// per conflict. If that would leave no node, it keeps them all and sets hasPortConflict. Such a proxy still gets the
// connections that enter the Service on its own node.
func (w *IngressWriter) excludeConflictingNodes(nodes []proxyNode) []proxyNode {
	if w.plan.Empty() {
		return nodes
	}

	var conflicts []hostPortConflict
	for i, n := range nodes {
		ports := w.cfg.HostPorts.findConflicts(n)
		nodes[i].hasPortConflict = len(ports) > 0
		conflicts = append(conflicts, ports...)
	}

	effect := "no other node is free, so only the load balancer address serves Ingresses"
	if slices.ContainsFunc(nodes, func(n proxyNode) bool { return !n.hasPortConflict }) {
		nodes = slices.DeleteFunc(nodes, func(n proxyNode) bool { return n.hasPortConflict })
		effect = "the node serves no Ingresses while the pod exists"
	}

	problems := events.ProblemsByObject{}
	for _, p := range conflicts {
		problems.Add(p.pod, "HostPortConflict", fmt.Sprintf(
			"pod %s has hostPort %d of %s, which the Ingress proxy needs: %s; choose another hostPort",
			p.pod.Name, p.port, p.node, effect))
	}

	w.problems.Replace("host ports", 0, problems)
	return nodes
}
