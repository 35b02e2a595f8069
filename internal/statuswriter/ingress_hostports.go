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

// A hostPort comes before the proxy for all connections that arrive at a node's address. These include the connections
// to the Service in front that another node has sent there. So a node with such a pod is left out.

// HostPortIndex finds the pods that have TCP ports of nodes. Its methods are safe for concurrent use.
type HostPortIndex struct{ pods cache.Indexer }

const hostPortIndex = "pods with hostPorts by node"

// WatchHostPorts adds an index to an informer of pods. It calls changed when a pod with a hostPort has changed.
func WatchHostPorts(pods cache.SharedIndexInformer, changed func()) (*HostPortIndex, error) {
	err := pods.AddIndexers(cache.Indexers{hostPortIndex: func(o any) ([]string, error) {
		if pod, ok := o.(*corev1.Pod); ok && len(hostPorts(pod)) > 0 {
			return []string{pod.Spec.NodeName}, nil
		}
		return nil, nil
	}})
	if err == nil {
		_, err = pods.AddEventHandler(cache.FilteringResourceEventHandler{
			FilterFunc: func(o any) bool {
				pod, ok := o.(*corev1.Pod)
				return !ok || len(hostPorts(pod)) > 0 // not ok: the informer has missed a deletion
			},
			Handler: cache.ResourceEventHandlerFuncs{AddFunc: func(any) { changed() }, DeleteFunc: func(any) { changed() }},
		})
	}

	if err != nil {
		return nil, fmt.Errorf("watch the hostPorts of pods: %w", err)
	}
	return &HostPortIndex{pods.GetIndexer()}, nil
}

// hostPorts returns the TCP ports that a pod's node forwards to it.
func hostPorts(pod *corev1.Pod) (ports []corev1.ContainerPort) {
	if pod.Spec.NodeName == "" || pod.Spec.HostNetwork || pod.Status.Phase == corev1.PodSucceeded ||
		pod.Status.Phase == corev1.PodFailed {
		return nil
	}

	for i, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		if i >= len(pod.Spec.Containers) && c.RestartPolicy == nil {
			continue // not a sidecar
		}
		for _, p := range c.Ports {
			if p.HostPort != 0 && p.Protocol == corev1.ProtocolTCP {
				ports = append(ports, p)
			}
		}
	}
	return ports
}

// hostPortConflict is a port of a node's proxy that a pod has.
type hostPortConflict struct {
	pod  model.ConfigObject
	node string
	port int32
}

// findConflicts returns the ports of a proxy that pods have. h may be nil.
func (h *HostPortIndex) findConflicts(node proxyNode) (conflicts []hostPortConflict) {
	if h == nil {
		return nil
	}

	pods, _ := h.pods.ByIndex(hostPortIndex, node.Name) // the index exists
	for _, o := range pods {
		pod := o.(*corev1.Pod)
		for _, p := range hostPorts(pod) {
			at, err := netip.ParseAddr(p.HostIP)
			if (err != nil || at.IsUnspecified() || slices.Contains(node.Addrs, at)) &&
				(p.HostPort == int32(node.ports.HTTP) || p.HostPort == int32(node.ports.HTTPS)) {
				conflicts = append(conflicts, hostPortConflict{model.ConfigObject{
					APIVersion: "v1",
					Kind:       "Pod",
					Name:       model.NameOf(pod),
					UID:        string(pod.UID),
				}, node.Name, p.HostPort})
			}
		}
	}
	return conflicts
}

// excludeConflictingNodes removes the nodes on which a pod has a port of the proxy, and records an Event once for each such port.
// If no node would be left, all stay and are marked: a connection that is not sent to another node still works.
func (w *IngressWriter) excludeConflictingNodes(nodes []proxyNode) []proxyNode {
	if w.plan.Empty() {
		return nodes
	}

	var conflicts []hostPortConflict
	for i, n := range nodes {
		ports := w.cfg.HostPorts.findConflicts(n)
		nodes[i].hasPortConflict, conflicts = len(ports) > 0, append(conflicts, ports...)
	}

	consequence := "no other node is free, so only the load balancer address serves Ingresses, and not for pods of other nodes"
	if slices.ContainsFunc(nodes, func(n proxyNode) bool { return !n.hasPortConflict }) {
		nodes = slices.DeleteFunc(nodes, func(n proxyNode) bool { return n.hasPortConflict })
		consequence = "the node serves no Ingresses while the pod exists"
	}

	problems := events.ProblemsByObject{}
	for _, p := range conflicts {
		problems.Add(p.pod, "HostPortConflict", fmt.Sprintf(
			"pod %s has hostPort %d of %s, which the Ingress proxy needs: %s; choose another hostPort",
			p.pod.Name, p.port, p.node, consequence))
	}

	w.problems.Replace("host ports", 0, problems)
	return nodes
}
