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
	slices.SortFunc(c.ingresses,
		func(a, b *networkingv1.Ingress) int { return model.NameOf(a).Compare(model.NameOf(b)) })
	for _, o := range c.ingresses {
		c.Ingresses = append(c.Ingresses, ingress.Convert(o))
	}

	byName := func(a, b *workload) int { return a.name.Compare(b.name) }
	slices.SortFunc(c.workloads, byName)
	slices.SortFunc(c.pods, byName)
	for _, pod := range c.pods {
		switch at := slices.IndexFunc(c.workloads, func(w *workload) bool { return w.owns(pod) }); {
		case at < 0:
			c.workloads = append(c.workloads, pod)
		case c.workloads[at].kind == pod.kind:
			*c.workloads[at].replicas++
		}
	}

	for _, w := range c.workloads {
		flags, err := c.flags(ctx, w)
		if err != nil {
			return err
		}
		c.Controllers = append(c.Controllers, c.controller(w, flags))
	}

	if len(c.Controllers) == 0 {
		c.assumeControllers()
	}

	for _, out := range c.Controllers {
		out.IngressClasses = slices.DeleteFunc(slices.Clone(out.Classes),
			func(n string) bool { return c.classes[n] == nil })
	}
	return nil
}

func (c *Cluster) controller(w *workload, flags nginx.Flags) *Controller {
	spec := w.template.Spec
	out := &Controller{
		Workload:     fmt.Sprint(w.kind, " ", w.name),
		Name:         w.name,
		Flags:        flags,
		HostNetwork:  spec.HostNetwork,
		Replicas:     ptr.Deref(w.replicas, 0),
		IsDaemonSet:  w.kind == daemonSet,
		NodeSelector: spec.NodeSelector,
		Tolerations:  spec.Tolerations,
	}
	if a := spec.Affinity; a != nil && a.NodeAffinity != nil && w.kind != "Pod" {
		out.HasNodeAffinity = a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil
	}

	out.HTTPPort, out.HTTPSPort = out.Flags.Port("http-port", 80), out.Flags.Port("https-port", 443)
	for _, p := range w.Container.Ports {
		if p.HostPort != 0 {
			out.HostPorts = append(out.HostPorts, Port{p.HostPort, p.ContainerPort, p.Protocol == corev1.ProtocolUDP})
		}
	}

	out.Services = c.servicesOf(w, out)
	annotation := cmp.Or(out.Flags.Value("ingress-class"), "nginx")
	for _, name := range slices.Sorted(maps.Keys(c.classes)) {
		if c.ClassController(name) == cmp.Or(out.Flags.Value("controller-class"), "k8s.io/ingress-nginx") ||
			(name == annotation && out.Flags.HasBool("ingress-class-by-name", true)) {
			out.Classes = append(out.Classes, name)
		}
	}

	if at := slices.Index(out.Classes, annotation); at > 0 {
		out.Classes[0], out.Classes[at] = annotation, out.Classes[0]
	}

	byField := slices.Clone(out.Classes)
	if len(out.Classes) == 0 && c.classes[annotation] == nil {
		out.Classes = []string{annotation}
		if c.whyUnread == ReasonNotInFiles || c.HasUnread("ingressclasses") {
			byField = []string{annotation} // its IngressClass may exist
		}
	}

	c.assignIngresses(out, annotation, byField)
	return out
}

// assumeControllers makes up a controller without flags for each class that Ingresses name.
func (c *Cluster) assumeControllers() {
	classes := map[string]bool{}
	for _, i := range c.Ingresses {
		classes[cmp.Or(i.SpecClassName, i.Class)] = true
	}
	delete(classes, "")
	for _, class := range slices.Sorted(maps.Keys(classes)) {
		out := &Controller{Classes: []string{class}, HTTPPort: 80, HTTPSPort: 443}
		c.assignIngresses(out, class, []string{class})
		c.Controllers = append(c.Controllers, out)
	}
}

// assignIngresses finds the Ingresses of a controller. For ingress-nginx, spec.ingressClassName comes before the
// annotation, whose value must be that of --ingress-class.
func (c *Cluster) assignIngresses(to *Controller, annotation string, byField []string) {
	to.Ingresses = map[model.IngressName]*model.Ingress{}
	namespace := to.Flags.Value("watch-namespace")
	for n, i := range c.Ingresses {
		serves := i.Class == annotation || (i.Class == "" && to.Flags.HasBool("watch-ingress-without-class", true))
		if field := c.ingresses[n].Spec.IngressClassName; field != nil {
			serves = slices.Contains(byField, *field)
		}
		if !serves || (namespace != "" && namespace != i.Name.Namespace) {
			continue
		}
		to.Ingresses[i.Name] = i
		// minato follows the annotation. With the class of another controller, it would also take its Ingresses.
		if i.Class != "" && c.classes[i.Class] == nil && !slices.Contains(to.Classes, i.Class) {
			to.Classes = append(to.Classes, i.Class)
		}
	}
}
