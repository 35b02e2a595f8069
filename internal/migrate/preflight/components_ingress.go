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

// assessIngress records the proxies of each class that has Ingresses or Gateways. It reports an outage if a class of
// minato or ingress-nginx has no ready proxy.
func assessIngress(c *Cluster, status *report.ClusterComponent) {
	status.Name = report.ComponentIngress
	ready := readyProxiesByClass(c)
	used := usedClasses(c)
	for _, class := range used {
		programs, isMinatoOrNginx := ready[class]
		for _, name := range programs {
			status.AddProvider(name)
		}
		status.Needed = true
		if isMinatoOrNginx && len(programs) == 0 {
			status.AddOutage(fmt.Sprintf("class %s has Ingresses or Gateways, but no proxy is ready for it", class),
				"`kubectl describe` of its pods says why; minato serves the classes in ingress.classes of the chart's values")
		}
	}

	for _, d := range c.ingressDeployments() {
		if hasReadyPod(d) {
			assessIngressPods(c, status, d, used)
		}
	}
	slices.Sort(status.ServedBy)
}

// assessIngressPods reports an outage if ready Ingress pods get no requests or no routes, because their Service or
// IngressClass is missing or does not match them.
func assessIngressPods(c *Cluster, status *report.ClusterComponent, d *appsv1.Deployment, used []string) {
	const advice = "apply the chart again"
	pod := &d.Spec.Template
	podClass := pod.Labels[classLabel]
	takenOver := c.ConfigMaps.ingressPolicy(d.Namespace, &pod.Spec).TakenOverClasses()
	// The pods are in use if their own class, or a class that they take over, has Ingresses or Gateways.
	inUse := slices.ContainsFunc(append(takenOver, podClass), func(class string) bool {
		return slices.Contains(used, class)
	})

	if name, ok := ContainerFlag(&pod.Spec.Containers[0], "ingress-service"); ok && inUse {
		svc := findItem(c.Services, func(s *corev1.Service) bool { return namespacedName(s) == name })
		if svc == nil {
			status.AddOutage("Service "+name+" is missing, so clients and Gateways cannot reach the pods of class "+podClass,
				advice)
		} else if !SelectsAgents(svc) && !SelectsPods(svc, pod.Labels) {
			status.AddOutage("Service "+name+" does not select the pods of class "+podClass, advice)
		}
	}

	hasIngresses := slices.ContainsFunc(c.Ingresses, func(o networkingv1.Ingress) bool {
		return ingress.ClassName(&o) == podClass
	})
	classExists := slices.ContainsFunc(c.IngressClasses, func(o networkingv1.IngressClass) bool {
		return o.Name == podClass
	})
	if hasIngresses && !classExists && !slices.Contains(takenOver, podClass) {
		status.AddOutage("IngressClass "+podClass+" is missing, so its Ingresses are not served", advice)
	}
}

// usedClasses returns the sorted class names of all Ingresses and of minato's Gateways.
func usedClasses(c *Cluster) []string {
	defaultClass := findItem(c.IngressClasses, func(o *networkingv1.IngressClass) bool {
		return o.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true"
	})

	used := map[string]bool{}
	for i := range c.Ingresses {
		if class := ingress.ClassName(&c.Ingresses[i]); class == "" && defaultClass != nil {
			used[defaultClass.Name] = true
		} else {
			used[class] = true
		}
	}

	// Gateways are found through the Services that minato creates for them.
	for _, s := range c.Services {
		if s.Labels["app.kubernetes.io/managed-by"] == model.GatewayManager {
			used[s.Labels["gateway.networking.k8s.io/gateway-class-name"]] = true
		}
	}
	return slices.Sorted(maps.Keys(used))
}

// readyProxiesByClass maps each Ingress class of minato or ingress-nginx to the programs that are ready to serve it,
// such as "ingress-nginx". A class with nothing ready maps to nil. Classes of other controllers are absent.
func readyProxiesByClass(c *Cluster) map[string][]string {
	proxiesByClass := map[string][]string{}
	// add creates the class's map entry even if the proxy is not ready.
	add := func(class, program string, ready bool) {
		programs := proxiesByClass[class]
		if ready {
			programs = append(programs, program)
		}
		proxiesByClass[class] = programs
	}

	agents := slices.DeleteFunc(c.Agents(), func(d *appsv1.DaemonSet) bool {
		return !slices.Contains(c.AgentComponents(d), Ingress)
	})
	agentsReady := slices.ContainsFunc(agents, func(d *appsv1.DaemonSet) bool {
		return !IsStopped(d) && d.Status.NumberReady > 0
	})

	controllers := c.nginxControllers()
	for _, o := range c.IngressClasses {
		if o.Spec.Controller == model.IngressController {
			add(o.Name, AgentName, agentsReady)
		}
		for _, controller := range controllers {
			if o.Spec.Controller == cmp.Or(controller.Flags.Value("controller-class"), "k8s.io/ingress-nginx") {
				add(o.Name, "ingress-nginx", controller.ready)
			}
		}
	}

	// The agents also serve the classes that they take over.
	for _, d := range agents {
		for _, class := range c.ConfigMaps.ingressPolicy(d.Namespace, &d.Spec.Template.Spec).TakenOverClasses() {
			add(class, AgentName, agentsReady)
		}
	}

	pending := map[string]bool{} // classes that still wait for their switch, so minato's pods get no traffic yet
	for _, t := range c.TakeOvers() {
		pending[t.Class] = t.isPending() && !t.SwitchStarted()
	}

	for _, d := range c.ingressDeployments() {
		podClass := d.Spec.Template.Labels[classLabel]
		if pending[podClass] {
			continue
		}

		takenOver := c.ConfigMaps.ingressPolicy(d.Namespace, &d.Spec.Template.Spec).TakenOverClasses()
		for _, class := range append(takenOver, podClass) {
			add(class, ingressWorkloadName, hasReadyPod(d))
		}
	}
	return proxiesByClass
}
