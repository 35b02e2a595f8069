package preflight

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/source/ingress"
)

// judgeIngress judges each class that has Ingresses or Gateways, if it is minato's or that of ingress-nginx.
func judgeIngress(c *Cluster, j *report.ClusterComponent) {
	j.Name = report.ComponentIngress
	ready := readyClasses(c)
	used := usedClasses(c)
	for _, class := range used {
		programs, known := ready[class]
		for _, name := range programs {
			j.AddProvider(name)
		}
		j.Needed = true
		if known && len(programs) == 0 {
			j.AddOutage(fmt.Sprintf("class %s has Ingresses or Gateways, but no proxy is ready for it", class),
				"`kubectl describe` of its pods says why; minato serves the classes in ingress.classes of the chart's values")
		}
	}

	for _, d := range c.ingressDeployments() {
		if hasReadyPod(d) {
			judgePods(c, j, d, used)
		}
	}
	slices.Sort(j.ServedBy)
}

// judgePods looks for the objects without which ready Ingress pods get no requests, or no routes.
func judgePods(c *Cluster, j *report.ClusterComponent, d *appsv1.Deployment, used []string) {
	const advice = "apply the chart again"
	pod := &d.Spec.Template
	own, takenOver := pod.Labels[classLabel], c.ConfigMaps.policyOf(d.Namespace, &pod.Spec).TakenOverClasses()
	name, named := ContainerFlag(&pod.Spec.Containers[0], "ingress-service")
	s := first(c.Services, func(s *corev1.Service) bool { return nameOf(s) == name })
	switch {
	case !named || (s != nil && (SelectsAgents(s) || SelectsPods(s, pod.Labels))):
	case !slices.ContainsFunc(append(takenOver, own), func(class string) bool { return slices.Contains(used, class) }):
	case s == nil:
		j.AddOutage("Service "+name+" is missing, so clients and Gateways cannot reach the pods of class "+own, advice)
	default:
		j.AddOutage("Service "+name+" does not select the pods of class "+own, advice)
	}

	if slices.ContainsFunc(c.Ingresses, func(o networkingv1.Ingress) bool { return ingress.ClassName(&o) == own }) &&
		!slices.ContainsFunc(c.IngressClasses, func(o networkingv1.IngressClass) bool { return o.Name == own }) &&
		!slices.Contains(takenOver, own) {
		j.AddOutage("IngressClass "+own+" is missing, so its Ingresses are not served", advice)
	}
}

// usedClasses lists the classes of all Ingresses, and of minato's Gateways.
func usedClasses(c *Cluster) []string {
	byDefault := first(c.IngressClasses, func(o *networkingv1.IngressClass) bool {
		return o.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true"
	})

	used := map[string]bool{}
	for i := range c.Ingresses {
		if class := ingress.ClassName(&c.Ingresses[i]); class == "" && byDefault != nil {
			used[byDefault.Name] = true
		} else {
			used[class] = true
		}
	}

	for _, s := range c.Services {
		if s.Labels["app.kubernetes.io/managed-by"] == model.GatewayManager {
			used[s.Labels["gateway.networking.k8s.io/gateway-class-name"]] = true
		}
	}
	return slices.Sorted(maps.Keys(used))
}

// readyClasses returns the programs that are ready for each class whose programs are known.
func readyClasses(c *Cluster) map[string][]string {
	all := map[string][]string{}
	add := func(class, program string, ready bool) {
		programs := all[class]
		if ready {
			programs = append(programs, program)
		}
		all[class] = programs
	}

	agents := slices.DeleteFunc(c.Agents(), func(d *appsv1.DaemonSet) bool {
		return !slices.Contains(c.AgentComponents(d), Ingress)
	})

	agentsReady := slices.ContainsFunc(agents, func(d *appsv1.DaemonSet) bool {
		return !IsStopped(d) && d.Status.NumberReady > 0
	})

	controllers := c.controllers()
	for _, o := range c.IngressClasses {
		if o.Spec.Controller == ingress.ControllerName {
			add(o.Name, AgentName, agentsReady)
		}
		for _, old := range controllers {
			if o.Spec.Controller == cmp.Or(old.Flags.Value("controller-class"), "k8s.io/ingress-nginx") {
				add(o.Name, "ingress-nginx", old.ready)
			}
		}
	}

	for _, d := range agents {
		for _, class := range c.ConfigMaps.policyOf(d.Namespace, &d.Spec.Template.Spec).TakenOverClasses() {
			add(class, AgentName, agentsReady)
		}
	}

	pending := map[string]bool{} // the pods get no clients yet
	for _, t := range c.TakeOvers() {
		pending[t.Class] = t.pending() && !t.SwitchStarted()
	}

	for _, d := range c.ingressDeployments() {
		own := d.Spec.Template.Labels[classLabel]
		for _, class := range append(c.ConfigMaps.policyOf(d.Namespace, &d.Spec.Template.Spec).TakenOverClasses(), own) {
			if !pending[own] {
				add(class, ingressName, hasReadyPod(d))
			}
		}
	}
	return all
}
