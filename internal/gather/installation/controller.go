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
	Name     model.ObjectName // of the Workload
	Flags    nginx.Flags
	// Classes are those that minato must take over in its place. The first one is the main class.
	Classes        []string
	IngressClasses []string // the Classes that exist as objects
	// Ingresses are those that it serves.
	Ingresses map[model.IngressName]*model.Ingress
	Services  []Service // in front of its pods; the first one is the main Service

	HTTPPort, HTTPSPort int32 // at which its containers listen
	HostNetwork         bool
	HostPorts           []Port

	Replicas        int32 // 0: unknown
	IsDaemonSet     bool  // it is a DaemonSet
	NodeSelector    map[string]string
	HasNodeAffinity bool
	Tolerations     []Toleration
}

// Toleration is that of a pod, for packages that use no types of Kubernetes.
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
	for _, pod := range c.pods {
		switch i := slices.IndexFunc(c.workloads, func(w *workload) bool { return w.ownsPod(pod) }); {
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

	ctrl.HTTPPort, ctrl.HTTPSPort = ctrl.Flags.Port("http-port", 80), ctrl.Flags.Port("https-port", 443)
	for _, p := range w.Container.Ports {
		if p.HostPort != 0 {
			ctrl.HostPorts = append(ctrl.HostPorts, Port{p.HostPort, p.ContainerPort, p.Protocol == corev1.ProtocolUDP})
		}
	}

	ctrl.Services = c.servicesForWorkload(w, ctrl)
	annotationClass := cmp.Or(ctrl.Flags.Value("ingress-class"), "nginx")
	for _, name := range slices.Sorted(maps.Keys(c.classes)) {
		if c.ClassController(name) == cmp.Or(ctrl.Flags.Value("controller-class"), "k8s.io/ingress-nginx") ||
			(name == annotationClass && ctrl.Flags.HasBool("ingress-class-by-name", true)) {
			ctrl.Classes = append(ctrl.Classes, name)
		}
	}

	if at := slices.Index(ctrl.Classes, annotationClass); at > 0 {
		ctrl.Classes[0], ctrl.Classes[at] = annotationClass, ctrl.Classes[0]
	}

	specClasses := slices.Clone(ctrl.Classes)
	if len(ctrl.Classes) == 0 && c.classes[annotationClass] == nil {
		ctrl.Classes = []string{annotationClass}
		if c.unreadReason == ReasonNotInFiles || c.HasUnread("ingressclasses") {
			specClasses = []string{annotationClass} // its IngressClass may exist
		}
	}

	c.assignIngresses(ctrl, annotationClass, specClasses)
	return ctrl
}

// assumeControllers makes up a controller without flags for each class that Ingresses name.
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

// assignIngresses finds the Ingresses of a controller. For ingress-nginx, spec.ingressClassName comes before the
// annotation, whose value must be that of --ingress-class.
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
		// minato follows the annotation. With the class of another controller, it would also take its Ingresses.
		if ing.Class != "" && c.classes[ing.Class] == nil && !slices.Contains(ctrl.Classes, ing.Class) {
			ctrl.Classes = append(ctrl.Classes, ing.Class)
		}
	}
}
