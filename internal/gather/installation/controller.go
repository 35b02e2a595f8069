package installation

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// Controller is one installation of ingress-nginx.
type Controller struct {
	Workload string           // such as "Deployment ingress-nginx/controller"; empty if the Controller is only assumed
	Name     model.ObjectName // the workload's name
	Flags    nginx.Flags
	// Classes are the Ingress classes that minato must take over to replace this controller. The first one is the main
	// class.
	Classes        []string
	IngressClasses []string // the Classes that exist as IngressClass objects
	// Ingresses are the Ingresses that this controller serves.
	Ingresses map[model.IngressName]*model.Ingress
	Services  []Service // the Services that select its pods; the first one is the main Service

	HTTPPort, HTTPSPort int32 // the container ports
	HostNetwork         bool
	HostPorts           []Port

	Replicas        int32 // 0 if unknown
	IsDaemonSet     bool
	NodeSelector    map[string]string
	HasNodeAffinity bool
	Tolerations     []Toleration
}

// Toleration is a pod's toleration. The alias is for packages that do not import Kubernetes types.
type Toleration = corev1.Toleration

func (c *Cluster) findControllers(ctx context.Context) error {
	slices.SortFunc(c.apiIngresses,
		func(a, b *networkingv1.Ingress) int { return model.NameOf(a).Compare(model.NameOf(b)) })
	for _, o := range c.apiIngresses {
		c.Ingresses = append(c.Ingresses, ingress.Convert(o))
	}

	byName := func(a, b *workload) int { return a.name.Compare(b.name) }
	slices.SortFunc(c.workloads, byName)
	slices.SortFunc(c.pods, byName)
	// A pod without a known owner becomes a workload of kind Pod. Further ownerless pods with the same arguments count as
	// its replicas.
	for _, pod := range c.pods {
		i := slices.IndexFunc(c.workloads, func(w *workload) bool { return w.ownsPod(pod) })
		switch {
		case i < 0:
			c.workloads = append(c.workloads, pod)
		case c.workloads[i].kind == pod.kind:
			*c.workloads[i].replicas++
		}
	}

	for _, w := range c.workloads {
		flags, err := c.resolveFlags(ctx, w)
		if err != nil {
			return err
		}
		c.Controllers = append(c.Controllers, c.newController(w, flags))
	}

	if len(c.Controllers) == 0 {
		c.assumeControllers()
	}

	for _, ctrl := range c.Controllers {
		ctrl.IngressClasses = slices.DeleteFunc(slices.Clone(ctrl.Classes),
			func(n string) bool { return c.classes[n] == nil })
	}
	return nil
}

func (c *Cluster) newController(w *workload, flags nginx.Flags) *Controller {
	spec := w.template.Spec
	ctrl := &Controller{
		Workload:     fmt.Sprint(w.kind, " ", w.name),
		Name:         w.name,
		Flags:        flags,
		HostNetwork:  spec.HostNetwork,
		Replicas:     ptr.Deref(w.replicas, 0),
		IsDaemonSet:  w.kind == kindDaemonSet,
		NodeSelector: spec.NodeSelector,
		Tolerations:  spec.Tolerations,
	}
	if a := spec.Affinity; a != nil && a.NodeAffinity != nil && w.kind != "Pod" {
		ctrl.HasNodeAffinity = a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil
	}

	ctrl.HTTPPort = ctrl.Flags.Port("http-port", 80)
	ctrl.HTTPSPort = ctrl.Flags.Port("https-port", 443)
	for _, p := range w.Container.Ports {
		if p.HostPort != 0 {
			port := Port{Number: p.HostPort, Target: p.ContainerPort, UDP: p.Protocol == corev1.ProtocolUDP}
			ctrl.HostPorts = append(ctrl.HostPorts, port)
		}
	}

	ctrl.Services = c.servicesForWorkload(w, ctrl)
	c.assignClassesAndIngresses(ctrl)
	return ctrl
}

func (c *Cluster) assignClassesAndIngresses(ctrl *Controller) {
	annotationClass := cmp.Or(ctrl.Flags.Value("ingress-class"), "nginx")
	controllerName := cmp.Or(ctrl.Flags.Value("controller-class"), "k8s.io/ingress-nginx")
	for _, name := range slices.Sorted(maps.Keys(c.classes)) {
		matchesByName := name == annotationClass && ctrl.Flags.HasBool("ingress-class-by-name", true)
		if c.ClassController(name) == controllerName || matchesByName {
			ctrl.Classes = append(ctrl.Classes, name)
		}
	}

	if i := slices.Index(ctrl.Classes, annotationClass); i > 0 {
		ctrl.Classes[0], ctrl.Classes[i] = ctrl.Classes[i], ctrl.Classes[0]
	}

	// specClasses are the values of spec.ingressClassName that the controller accepts. A controller without an
	// IngressClass still serves the Ingresses that have its class annotation.
	specClasses := slices.Clone(ctrl.Classes)
	if len(ctrl.Classes) == 0 && c.classes[annotationClass] == nil {
		ctrl.Classes = []string{annotationClass}
		if c.unreadReason == ReasonNotInFiles || c.HasUnread("ingressclasses") {
			specClasses = []string{annotationClass} // the IngressClass may exist although it was not read
		}
	}

	c.assignIngresses(ctrl, annotationClass, specClasses)
}

// assumeControllers adds a controller with default flags for each class that an Ingress names.
func (c *Cluster) assumeControllers() {
	classes := map[string]bool{}
	for _, i := range c.Ingresses {
		classes[cmp.Or(i.SpecClassName, i.Class)] = true
	}
	delete(classes, "")

	for _, class := range slices.Sorted(maps.Keys(classes)) {
		ctrl := &Controller{Classes: []string{class}, HTTPPort: 80, HTTPSPort: 443}
		c.assignIngresses(ctrl, class, []string{class})
		c.Controllers = append(c.Controllers, ctrl)
	}
}

// assignIngresses finds the Ingresses that a controller serves. ingress-nginx first looks at spec.ingressClassName,
// which must be one of specClasses. Without that field, the class annotation must equal annotationClass, the value of
// --ingress-class.
func (c *Cluster) assignIngresses(ctrl *Controller, annotationClass string, specClasses []string) {
	ctrl.Ingresses = map[model.IngressName]*model.Ingress{}
	namespace := ctrl.Flags.Value("watch-namespace")
	for n, ing := range c.Ingresses {
		serves := ing.Class == annotationClass || (ing.Class == "" && ctrl.Flags.HasBool("watch-ingress-without-class", true))
		if specClass := c.apiIngresses[n].Spec.IngressClassName; specClass != nil {
			serves = slices.Contains(specClasses, *specClass)
		}
		if !serves || (namespace != "" && namespace != ing.Name.Namespace) {
			continue
		}

		ctrl.Ingresses[ing.Name] = ing
		// This Ingress is served under a class that ctrl.Classes lacks, so minato must take over that class too. Skip a class
		// that has an IngressClass, because that IngressClass belongs to another controller.
		if ing.Class != "" && c.classes[ing.Class] == nil && !slices.Contains(ctrl.Classes, ing.Class) {
			ctrl.Classes = append(ctrl.Classes, ing.Class)
		}
	}
}
