package preflight

import (
	"cmp"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/report"
	"minato/internal/source/kube"
)

// TopicPods is the topic of findings about minato pods that cannot start.
const TopicPods = "pods"

// Values of NameLabel for minato's Ingress pods and its controller.
const (
	ingressWorkloadName = "minato-ingress"
	controllerName      = "minato-controller"
)

// forWorkload returns the pods of one of minato's workloads, except for failed pods.
func (ps Pods) forWorkload(workload string) []*corev1.Pod {
	return filterItems(ps, func(p *corev1.Pod) bool {
		return p.Labels[NameLabel] == workload && p.Status.Phase != corev1.PodFailed
	})
}

// isPodStuck reports whether a pod cannot start. Finished pods left over from an eviction or a node shutdown do not
// count, because they have been replaced.
func isPodStuck(p *corev1.Pod) bool { return !kube.IsPodFinished(p) && kube.DiagnosePod(p).IsStuck }

func isPodRunning(p *corev1.Pod) bool { return p.Status.Phase == corev1.PodRunning && !isPodStuck(p) }

// checkPods reports the first pod of a component that cannot start. Any other stuck pods usually have the same cause.
func checkPods(c *checker, component Component) {
	workloads := map[Component]string{
		Proxy:        AgentName,
		DNS:          DNSWorkloadName,
		LoadBalancer: controllerName,
		Ingress:      ingressWorkloadName,
	}

	pods := c.MinatoPods.forWorkload(workloads[component])
	if i := slices.IndexFunc(pods, isPodStuck); i >= 0 {
		c.addFinding(Blocks, component, TopicPods,
			"pod "+namespacedName(pods[i])+" cannot start: "+kube.DiagnosePod(pods[i]).Message,
			`correct the image or the settings; see docs/operate/troubleshooting.md`)
	}
}

// IsWorkloadDown reports whether a workload is not installed, or has stuck pods and no running pod. workload is
// AgentName or DNSWorkloadName.
func (c *Cluster) IsWorkloadDown(workload string) bool {
	if workload == AgentName && len(c.Agents()) == 0 {
		return true
	}
	if workload == DNSWorkloadName && c.MinatoDNS() == nil {
		return true
	}

	pods := c.MinatoPods.forWorkload(workload)
	return slices.ContainsFunc(pods, isPodStuck) && !slices.ContainsFunc(pods, isPodRunning)
}

// AgentsOnNode returns the pods of the agents on a node.
func (ps Pods) AgentsOnNode(node string) []*corev1.Pod {
	return slices.DeleteFunc(ps.forWorkload(AgentName), func(p *corev1.Pod) bool { return p.Spec.NodeName != node })
}

// HasRunningAgent reports whether an agent runs on a node.
func (ps Pods) HasRunningAgent(node string) bool {
	return slices.ContainsFunc(ps.AgentsOnNode(node), isPodRunning)
}

// AgentNeverStarted reports whether a node's only agent pod is Pending, and was created within a minute of its
// DaemonSet. A later pod may have replaced an agent that already wrote rules.
func (c *Cluster) AgentNeverStarted(node string) bool {
	pods := c.MinatoPods.AgentsOnNode(node)
	if len(pods) != 1 || pods[0].Status.Phase != corev1.PodPending {
		return false
	}
	return slices.ContainsFunc(c.Agents(), func(d *appsv1.DaemonSet) bool {
		return pods[0].CreationTimestamp.Sub(d.CreationTimestamp.Time).Abs() < time.Minute
	})
}

// minatoDeployments returns minato's Ingress, controller and DNS workloads.
func minatoDeployments(c *Cluster) []*appsv1.Deployment {
	deployments := append(c.ingressDeployments(), c.minatoWorkloads(controllerName)...)
	if d := c.MinatoDNS(); d != nil {
		deployments = append(deployments, d)
	}
	return deployments
}

// lacksUpdatedPods reports whether a running DaemonSet has fewer up-to-date pods than it should, or none at all.
func lacksUpdatedPods(d *appsv1.DaemonSet) bool {
	return !IsStopped(d) && d.Status.UpdatedNumberScheduled < max(1, d.Status.DesiredNumberScheduled)
}

// rejectedWorkload is a minato workload whose pods the API server refuses to create.
type rejectedWorkload struct {
	component Component
	report.Fault
}

// findRejectedWorkloads returns minato's workloads whose pods the API server refuses to create. It takes the cause from
// Events and Deployment conditions.
func findRejectedWorkloads(c *Cluster) (rejected []rejectedWorkload) {
	for _, d := range c.Agents() {
		events := filterItems(c.FailedCreateEvents, func(e *corev1.Event) bool { return e.InvolvedObject.UID == d.UID })
		if lacksUpdatedPods(d) && len(events) > 0 {
			last := slices.MaxFunc(events, func(a, b *corev1.Event) int { return a.LastTimestamp.Compare(b.LastTimestamp.Time) })
			rejected = append(rejected, rejectedWorkload{Proxy, report.Fault{
				Text:   "the API rejects the pods of DaemonSet " + namespacedName(d) + ": " + last.Message,
				Advice: admissionAdvice(d.Namespace),
			}})
		}
	}

	for _, d := range minatoDeployments(c) {
		// minato-controller is not in this map, and is reported below under LoadBalancer.
		component := map[string]Component{
			DNSWorkloadName:     DNS,
			ingressWorkloadName: Ingress,
		}[d.Spec.Template.Labels[NameLabel]]
		for _, condition := range d.Status.Conditions {
			if condition.Type == appsv1.DeploymentReplicaFailure && condition.Status == corev1.ConditionTrue {
				rejected = append(rejected, rejectedWorkload{cmp.Or(component, LoadBalancer), report.Fault{
					Text:   "the API rejects the pods of Deployment " + namespacedName(d) + ": " + condition.Message,
					Advice: admissionAdvice(d.Namespace),
				}})
			}
		}
	}
	return rejected
}

func admissionAdvice(namespace string) string {
	return "change the quota or the policy; for Pod Security, run `" + labelPrivilegedCommand(namespace) + "`"
}

// minatoWorkloads returns the Deployments whose pods have app.kubernetes.io/name=name, and such DaemonSets converted
// with AsDeployment. It looks only in administrators' namespaces, so that a switch never sends traffic to a tenant's
// pods.
func (w *Workloads) minatoWorkloads(name string) []*appsv1.Deployment {
	trusted := []string{SystemNamespace, InstallNamespace}
	for _, d := range w.Agents() {
		trusted = append(trusted, d.Namespace)
	}

	workloads := filterItems(w.Deployments, func(d *appsv1.Deployment) bool {
		return d.Spec.Template.Labels[NameLabel] == name
	})
	for i := range w.DaemonSets {
		if d := &w.DaemonSets[i]; d.Spec.Template.Labels[NameLabel] == name {
			workloads = append(workloads, AsDeployment(d))
		}
	}

	return slices.DeleteFunc(workloads, func(d *appsv1.Deployment) bool { return !slices.Contains(trusted, d.Namespace) })
}

// AsDeployment converts a DaemonSet to a Deployment with one replica per node. The result's Kind is "DaemonSet".
func AsDeployment(d *appsv1.DaemonSet) *appsv1.Deployment {
	s := d.Status
	view := &appsv1.Deployment{
		ObjectMeta: d.ObjectMeta,
		Spec: appsv1.DeploymentSpec{
			Replicas: &s.DesiredNumberScheduled,
			Selector: d.Spec.Selector,
			Template: d.Spec.Template,
		},
		Status: appsv1.DeploymentStatus{
			ObservedGeneration: s.ObservedGeneration,
			Replicas:           s.CurrentNumberScheduled,
			UpdatedReplicas:    s.UpdatedNumberScheduled,
			ReadyReplicas:      s.NumberReady,
			AvailableReplicas:  s.NumberAvailable,
		},
	}

	view.Kind = "DaemonSet"
	return view
}
