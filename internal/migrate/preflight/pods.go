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

// TopicPods is the topic of findings about pods of minato that cannot start.
const TopicPods = "pods"

const ingressName, controllerName = "minato-ingress", "minato-controller"

// forWorkload returns the pods of one of minato's workloads, except those that have ended.
func (ps Pods) forWorkload(workload string) []*corev1.Pod {
	return filterItems(ps, func(p *corev1.Pod) bool {
		return p.Labels[NameLabel] == workload && p.Status.Phase != corev1.PodFailed
	})
}

// isPodStuck leaves out the pods that remain after an eviction or the shutdown of a node, since others have replaced them.
func isPodStuck(p *corev1.Pod) bool { return !kube.IsPodFinished(p) && kube.DiagnosePod(p).Stuck }

func isPodRunning(p *corev1.Pod) bool { return p.Status.Phase == corev1.PodRunning && !isPodStuck(p) }

// checkPods reports the first pod that cannot start. The others mostly have the same reason.
func checkPods(c *checker, component Component) {
	pods := c.MinatoPods.forWorkload(map[Component]string{
		Proxy:        AgentName,
		DNS:          DNSName,
		LoadBalancer: controllerName,
		Ingress:      ingressName,
	}[component])
	if i := slices.IndexFunc(pods, isPodStuck); i >= 0 {
		c.addFinding(Blocks, component, TopicPods, "pod "+namespacedName(pods[i])+" cannot start: "+kube.DiagnosePod(pods[i]).Message,
			`correct the image or the settings; see docs/operate/troubleshooting.md`)
	}
}

// IsWorkloadDown reports whether the workload AgentName or DNSName is not installed, or has no pod that runs because
// its pods cannot start.
func (c *Cluster) IsWorkloadDown(workload string) bool {
	pods := c.MinatoPods.forWorkload(workload)
	return (workload == AgentName && len(c.Agents()) == 0) || (workload == DNSName && c.MinatoDNS() == nil) ||
		(slices.ContainsFunc(pods, isPodStuck) && !slices.ContainsFunc(pods, isPodRunning))
}

// AgentsOnNode returns the pods of the agents on a node.
func (ps Pods) AgentsOnNode(node string) []*corev1.Pod {
	return slices.DeleteFunc(ps.forWorkload(AgentName), func(p *corev1.Pod) bool { return p.Spec.NodeName != node })
}

// HasRunningAgent reports whether an agent runs on a node.
func (ps Pods) HasRunningAgent(node string) bool {
	return slices.ContainsFunc(ps.AgentsOnNode(node), isPodRunning)
}

// AgentNeverStarted reports whether a node's first agent is still pending. A pod that is much younger than its
// DaemonSet may have replaced one that has written rules.
func (c *Cluster) AgentNeverStarted(node string) bool {
	pods := c.MinatoPods.AgentsOnNode(node)
	return len(pods) == 1 && pods[0].Status.Phase == corev1.PodPending &&
		slices.ContainsFunc(c.Agents(), func(d *appsv1.DaemonSet) bool {
			return pods[0].CreationTimestamp.Sub(d.CreationTimestamp.Time).Abs() < time.Minute
		})
}

// minatoDeployments returns the Deployments of minato.
func minatoDeployments(c *Cluster) []*appsv1.Deployment {
	deployments := append(c.ingressDeployments(), c.minatoWorkloads(controllerName)...)
	if d := c.MinatoDNS(); d != nil {
		deployments = append(deployments, d)
	}
	return deployments
}

// lacksPods reports whether a DaemonSet has not created all pods of its template.
func lacksPods(d *appsv1.DaemonSet) bool {
	return !IsStopped(d) && d.Status.UpdatedNumberScheduled < max(1, d.Status.DesiredNumberScheduled)
}

// rejectedWorkload is a workload of minato whose pods the API refuses to create.
type rejectedWorkload struct {
	component Component
	report.Fault
}

// findRejectedWorkloads finds these workloads. They have no pod that could show the cause.
func findRejectedWorkloads(c *Cluster) (rejected []rejectedWorkload) {
	for _, d := range c.Agents() {
		events := filterItems(c.FailedCreateEvents, func(e *corev1.Event) bool { return e.InvolvedObject.UID == d.UID })
		if lacksPods(d) && len(events) > 0 {
			last := slices.MaxFunc(events, func(a, b *corev1.Event) int { return a.LastTimestamp.Compare(b.LastTimestamp.Time) })
			rejected = append(rejected, rejectedWorkload{Proxy, report.Fault{
				Text:   "the API rejects the pods of DaemonSet " + namespacedName(d) + ": " + last.Message,
				Advice: admissionAdvice(d.Namespace),
			}})
		}
	}

	for _, d := range minatoDeployments(c) {
		component := map[string]Component{DNSName: DNS, ingressName: Ingress}[d.Spec.Template.Labels[NameLabel]]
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

// minatoWorkloads returns the workloads of minato's pods with a name. A switch gives them the traffic, so they count only in the
// namespaces of administrators.
func (w *Workloads) minatoWorkloads(name string) []*appsv1.Deployment {
	trusted := []string{SystemNamespace, InstallNamespace}
	for _, d := range w.Agents() {
		trusted = append(trusted, d.Namespace)
	}
	workloads := filterItems(w.Deployments, func(d *appsv1.Deployment) bool { return d.Spec.Template.Labels[NameLabel] == name })
	for _, d := range filterItems(w.DaemonSets, func(d *appsv1.DaemonSet) bool {
		return d.Spec.Template.Labels[NameLabel] == name
	}) {
		workloads = append(workloads, AsDeployment(d))
	}
	return slices.DeleteFunc(workloads, func(d *appsv1.Deployment) bool { return !slices.Contains(trusted, d.Namespace) })
}

// AsDeployment describes a DaemonSet as a Deployment with a replica for each of its nodes. Its Kind stays DaemonSet.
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
