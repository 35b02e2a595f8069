package inventory

import (
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// addClass records an IngressClass. It recognizes ingress-nginx by spec.controller or by the Helm chart's label,
// because a second installation uses a custom spec.controller.
func (c *collector) addClass(o *networkingv1.IngressClass) {
	c.IngressClasses[o.Name] = model.IngressClass{
		Controller: o.Spec.Controller,
		Default:    o.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true",
	}
	if strings.Contains(o.Spec.Controller+" "+o.Labels["app.kubernetes.io/name"], "ingress-nginx") {
		c.nginxClasses[o.Name] = source.ConvertIngressClass(o)
	} else if o.Spec.Controller == model.IngressController && o.Spec.Parameters != nil {
		c.classesWithParameters = append(c.classesWithParameters, o)
	}
}

// setIngresses adds the Ingresses that Each held back to a batch. An ingress-nginx ConfigMap applies only to the
// Ingresses of ingress-nginx's classes.
func (c *collector) setIngresses(b *source.Batch) {
	ingresses := c.convertIngresses()
	otherClasses := map[string]bool{}
	for _, i := range ingresses {
		if i.Class != "" && c.nginxClasses[i.Class] == nil {
			// In TakeOverConfigMap, "CLASS=none" means that the class has no ConfigMap.
			otherClasses[i.Class+"=none"] = true
		}
	}

	b.Restrictions.TakeOverConfigMap = strings.Join(slices.Collect(maps.Keys(otherClasses)), ",")
	b.IngressClasses.Replace(slices.Collect(maps.Values(c.nginxClasses)))
	b.Ingresses.Replace(ingresses)
}

// adjustIngressProtection returns a snapshot in which the Ingresses of other controllers do not fail closed, because
// those controllers may support access protection that minato does not. It also clears TakenOver on minato's own
// Ingresses.
func (c *collector) adjustIngressProtection(s *model.Snapshot) *model.Snapshot {
	return s.Edit(func(e *model.Editor) {
		for i := range s.Ingresses() {
			changed := *i
			switch {
			case model.IsMinatoClass(c.IngressClasses, i.Class):
				changed.TakenOver = false
				e.SetIngress(&changed)
			case i.Protection().IsRequested():
				changed.SetProtection(model.UnsupportedProtection{})
				changed.Findings.Add(model.UncheckedObject.Findingf("the protection of Ingress %s: if minato serves its "+
					"class, its requests are refused; `minato migrate ingress` says why", i.Name))
				e.SetIngress(&changed)
			}
		}
	})
}
