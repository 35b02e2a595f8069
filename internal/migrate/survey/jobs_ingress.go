package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/source"
)

// judgeIngress judges each class that has Ingresses or Gateways, if it is minato's or that of ingress-nginx.
func judgeIngress(c *Cluster, j *report.Job) {
	j.Name = report.Ingress
	ready := readyClasses(c)
	for _, class := range usedClasses(c) {
		programs, known := ready[class]
		for _, name := range programs {
			j.Serve(name)
		}
		if j.Needed = true; known && len(programs) == 0 {
			j.Fail(fmt.Sprintf("class %s has Ingresses or Gateways, but no proxy is ready for it", class),
				"`kubectl describe` of its pods says why; minato serves the classes in ingress.classes of the chart's values")
		}
		pods := c.ingressDeployments()
		i := slices.IndexFunc(pods, func(d *appsv1.Deployment) bool { return d.Spec.Template.Labels[classLabel] == class })
		if i >= 0 && slices.Equal(slices.Compact(programs), []string{ingressName}) {
			judgeClass(c, j, class, pods[i])
		}
	}
	slices.Sort(j.ServedBy)
}

// judgeClass looks for the objects without which the ready pods of a class get no requests, or no routes.
func judgeClass(c *Cluster, j *report.Job, class string, d *appsv1.Deployment) {
	const advice = "apply the chart again"
	pod := &d.Spec.Template
	name, named := Flag(&pod.Spec.Containers[0], "ingress-service")
	if _, hostPorts := Flag(&pod.Spec.Containers[0], "ingress-host-ports"); named && !hostPorts {
		switch s := first(c.Services, func(s *corev1.Service) bool { return nameOf(s) == name }); {
		case s == nil:
			j.Fail("Service "+name+" is missing, so no request reaches the Ingresses and Gateways of class "+class, advice)
		case len(s.Spec.Selector) == 0 || !labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(pod.Labels)):
			j.Fail("Service "+name+" does not select the pods of class "+class+", so no request reaches them", advice)
		}
	}
	if slices.ContainsFunc(c.Ingresses, func(o networkingv1.Ingress) bool { return source.ClassOf(&o) == class }) &&
		!slices.ContainsFunc(c.Classes, func(o networkingv1.IngressClass) bool { return o.Name == class }) &&
		!slices.Contains(c.ConfigMaps.policyOf(d.Namespace, &pod.Spec).TakenOver(), class) {
		j.Fail("IngressClass "+class+" is missing, so its Ingresses are not served", advice)
	}
}

// usedClasses lists the classes of all Ingresses, and of minato's Gateways.
func usedClasses(c *Cluster) []string {
	byDefault := first(c.Classes, func(o *networkingv1.IngressClass) bool {
		return o.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true"
	})
	used := map[string]bool{}
	for i := range c.Ingresses {
		if class := source.ClassOf(&c.Ingresses[i]); class == "" && byDefault != nil {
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
		return !slices.Contains(c.Components(d), Ingress)
	})
	agentsReady := slices.ContainsFunc(agents, func(d *appsv1.DaemonSet) bool {
		return !Stopped(d) && d.Status.NumberReady > 0
	})
	controllers := c.controllers()
	for _, o := range c.Classes {
		if o.Spec.Controller == source.IngressController {
			add(o.Name, AgentName, agentsReady)
		}
		for _, old := range controllers {
			if o.Spec.Controller == cmp.Or(old.Flags.Value("controller-class"), "k8s.io/ingress-nginx") {
				add(o.Name, "ingress-nginx", old.ready)
			}
		}
	}
	for _, d := range agents {
		for _, class := range c.ConfigMaps.policyOf(d.Namespace, &d.Spec.Template.Spec).TakenOver() {
			add(class, AgentName, agentsReady)
		}
	}
	pending := map[string]bool{} // the pods get no clients yet
	for _, t := range c.TakeOvers() {
		pending[t.Class] = t.pending() && !t.Moved()
	}
	for _, d := range c.ingressDeployments() {
		own := d.Spec.Template.Labels[classLabel]
		for _, class := range append(c.ConfigMaps.policyOf(d.Namespace, &d.Spec.Template.Spec).TakenOver(), own) {
			if !pending[own] {
				add(class, ingressName, hasReadyPod(d))
			}
		}
	}
	return all
}
