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

// MetalLB's BGP implementations, as named in METALLB_BGP_TYPE.
const (
	nativeMode = "native"
	frrMode    = "frr"
	frrK8sMode = "frr-k8s"
)

func speakerContainer(d *appsv1.DaemonSet) *corev1.Container {
	pod := &d.Spec.Template.Spec
	return cmp.Or(findContainer(pod, "speaker"), &pod.Containers[0])
}

// speakerSetting returns a setting of a MetalLB speaker, from its flag or else from its environment variable. Pass ""
// for the flag or the variable if it does not exist.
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

// replaceableSpeakers returns the speakers in the pool namespace, which are the ones that the agents would replace.
func (c *Cluster) replaceableSpeakers() []*appsv1.DaemonSet {
	return slices.DeleteFunc(c.metalLBSpeakers(), func(d *appsv1.DaemonSet) bool {
		return d.Namespace != c.PoolNamespace()
	})
}

// frrK8sDaemonSets returns the frr-k8s DaemonSets that hold the BGP sessions of the replaceable speakers.
func (c *Cluster) frrK8sDaemonSets() []*appsv1.DaemonSet {
	return filterItems(c.DaemonSets, func(d *appsv1.DaemonSet) bool {
		if d.Spec.Template.Labels["app.kubernetes.io/component"] != frrK8sMode {
			return false
		}
		return slices.ContainsFunc(c.replaceableSpeakers(), func(speaker *appsv1.DaemonSet) bool {
			frrNamespace := cmp.Or(speakerSetting(speaker, "frrk8s-namespace", "FRRK8S_NAMESPACE"), speaker.Namespace)
			return bgpMode(speaker) == frrK8sMode && d.Namespace == frrNamespace
		})
	})
}

// MetalLBWorkloads returns the workloads of the MetalLB installation in the pool namespace, including stopped ones:
// the speaker and frr-k8s DaemonSets, and the controller Deployments.
func (c *Cluster) MetalLBWorkloads() (sets []*appsv1.DaemonSet, controllers []*appsv1.Deployment) {
	sets = append(c.replaceableSpeakers(), c.frrK8sDaemonSets()...)
	controllers = filterItems(c.Deployments, func(d *appsv1.Deployment) bool {
		return d.Namespace == c.PoolNamespace() && source.HasMetalLBLabel(d.Spec.Template.Labels)
	})
	return sets, controllers
}

// AgentsServeLoadBalancers reports whether the agents are currently configured to serve load balancers.
func (c *Cluster) AgentsServeLoadBalancers() bool {
	return slices.ContainsFunc(c.Agents(), func(d *appsv1.DaemonSet) bool {
		if IsStopped(d) || !slices.Contains(c.AgentComponents(d), LoadBalancer) {
			return false
		}
		components, overridden := componentsOverride(d)
		return !overridden || strings.Contains(components, string(LoadBalancer))
	})
}

// IsNodeTakenOver reports whether a migration has handed a node's BGP sessions to minato.
func IsNodeTakenOver(n *corev1.Node) bool { return n.Labels[model.BGPNodeLabel] == "true" }

// SchedulesOnNode reports whether a DaemonSet's node selector, affinity and tolerations allow a pod on a node. It
// ignores the node label with which a migration keeps MetalLB off that node.
func SchedulesOnNode(d *appsv1.DaemonSet, n *corev1.Node) bool {
	pod := &corev1.Pod{Spec: d.Spec.Template.Spec}
	node := *n
	node.Labels = maps.Clone(n.Labels)
	delete(node.Labels, model.BGPNodeLabel)
	selected, _ := nodeaffinity.GetRequiredNodeAffinity(pod).Match(&node) // the API has validated the selectors
	if !selected {
		return false
	}

	for _, taint := range n.Spec.Taints {
		// All DaemonSet pods tolerate the taints that Kubernetes sets for node conditions.
		if taint.Effect == corev1.TaintEffectPreferNoSchedule || strings.HasPrefix(taint.Key, "node.kubernetes.io/") {
			continue
		}

		toleratesTaint := func(t corev1.Toleration) bool { return t.ToleratesTaint(klog.Logger{}, &taint, false) }
		if !slices.ContainsFunc(pod.Spec.Tolerations, toleratesTaint) {
			return false
		}
	}
	return true
}
