package preflight

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"
	"k8s.io/klog/v2"

	"minato/internal/model"
	"minato/internal/source"
)

// The ways in which MetalLB speaks BGP.
const (
	nativeMode = "native"
	frrMode    = "frr"
	frrK8sMode = "frr-k8s"
)

func speakerContainer(d *appsv1.DaemonSet) *corev1.Container {
	pod := &d.Spec.Template.Spec
	return cmp.Or(findContainer(pod, "speaker"), &pod.Containers[0])
}

// speakerSetting returns a flag of MetalLB's speaker, or else the variable that is its default. Each may be "".
func speakerSetting(d *appsv1.DaemonSet, flag, variable string) string {
	speaker := speakerContainer(d)
	value, _ := ContainerFlag(speaker, flag)
	for _, v := range speaker.Env {
		if v.Name == variable {
			value = cmp.Or(value, v.Value)
		}
	}
	return value
}

func bgpMode(d *appsv1.DaemonSet) string {
	return cmp.Or(speakerSetting(d, "", "METALLB_BGP_TYPE"), nativeMode)
}

// replaceableSpeakers returns the speakers whose place the agents would take.
func (c *Cluster) replaceableSpeakers() []*appsv1.DaemonSet {
	return slices.DeleteFunc(c.metalLBSpeakers(), func(d *appsv1.DaemonSet) bool { return d.Namespace != c.PoolNamespace() })
}

// frrK8sDaemonSets returns the DaemonSets of frr-k8s that hold the sessions of the speakers.
func (c *Cluster) frrK8sDaemonSets() []*appsv1.DaemonSet {
	return filterItems(c.DaemonSets, func(d *appsv1.DaemonSet) bool {
		return d.Spec.Template.Labels["app.kubernetes.io/component"] == frrK8sMode &&
			slices.ContainsFunc(c.replaceableSpeakers(), func(s *appsv1.DaemonSet) bool {
				return bgpMode(s) == frrK8sMode &&
					d.Namespace == cmp.Or(speakerSetting(s, "frrk8s-namespace", "FRRK8S_NAMESPACE"), s.Namespace)
			})
	})
}

// MetalLBWorkloads returns the workloads of the MetalLB in the namespace of the pools, also stopped ones: its speakers
// with frr-k8s, and its controller.
func (c *Cluster) MetalLBWorkloads() (sets []*appsv1.DaemonSet, controllers []*appsv1.Deployment) {
	return append(c.replaceableSpeakers(), c.frrK8sDaemonSets()...), filterItems(c.Deployments, func(d *appsv1.Deployment) bool {
		return d.Namespace == c.PoolNamespace() && source.HasMetalLBLabel(d.Spec.Template.Labels)
	})
}

// AgentsServeLoadBalancers reports whether the agents are set up to serve load balancers now.
func (c *Cluster) AgentsServeLoadBalancers() bool {
	return slices.ContainsFunc(c.Agents(), func(d *appsv1.DaemonSet) bool {
		jobs, overridden := ContainerFlag(&corev1.Container{Command: d.Spec.Template.Spec.Containers[0].Command},
			"components")
		return !IsStopped(d) && slices.Contains(c.AgentComponents(d), LoadBalancer) &&
			(!overridden || strings.Contains(jobs, string(LoadBalancer)))
	})
}

// IsNodeTakenOver reports whether a move has given the BGP sessions of a node to minato.
func IsNodeTakenOver(n *corev1.Node) bool { return n.Labels[model.BGPNodeLabel] == "true" }

// SchedulesOnNode reports whether a DaemonSet of MetalLB has a pod for a node, unless a move keeps it off.
func SchedulesOnNode(d *appsv1.DaemonSet, n *corev1.Node) bool {
	pod := &corev1.Pod{Spec: d.Spec.Template.Spec}
	node := *n
	node.Labels = maps.Clone(n.Labels)
	delete(node.Labels, model.BGPNodeLabel)
	selected, _ := nodeaffinity.GetRequiredNodeAffinity(pod).Match(&node) // the API has validated the selectors
	return selected && !slices.ContainsFunc(n.Spec.Taints, func(taint corev1.Taint) bool {
		// The pods of all DaemonSets tolerate the taints that Kubernetes sets for the state of a node.
		return taint.Effect != corev1.TaintEffectPreferNoSchedule && !strings.HasPrefix(taint.Key, "node.kubernetes.io/") &&
			!slices.ContainsFunc(pod.Spec.Tolerations, func(t corev1.Toleration) bool {
				return t.ToleratesTaint(klog.Logger{}, &taint, false)
			})
	})
}
