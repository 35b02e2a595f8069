package inventory

import (
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// convertIngresses reads each Ingress as its controller does, as far as that is known.
func (c *collection) convertIngresses() (all []*model.Ingress) {
	like := func(text string) bool { return strings.Contains(text, "nginx") || strings.Contains(text, "minato") }
	someNginx := false
	for _, class := range c.Classes {
		someNginx = someNginx || like(class.Controller)
	}

	for _, o := range c.ingresses {
		i := ingress.Convert(o)
		if c.nginx[i.Class] != nil { // the Builder reads it again, with the defaults of the ConfigMap
			all = append(all, i)
			continue
		}

		controller := c.Classes[i.Class].Controller
		if controller != "" && controller != ingress.ControllerName {
			i = withoutAnnotations(o)
		}
		if !like(controller) && !like(i.Class) && !i.UseRegex && (i.Class != "" || !someNginx) {
			withoutHabits(i)
		}
		if !like(controller) && !like(i.Class) {
			i.SetProtection(model.UnsupportedProtection{})
		}

		for key := range o.Annotations {
			i.HasNginxOrgAnnotations = i.HasNginxOrgAnnotations || strings.HasPrefix(key, "nginx.org/")
		}

		i.Final = true // so that these changes stay
		all = append(all, i)
	}
	return all
}

// withoutAnnotations converts an Ingress for a controller that does not read the annotations of ingress-nginx.
func withoutAnnotations(o *networkingv1.Ingress) *model.Ingress {
	ignored := slices.DeleteFunc(slices.Sorted(maps.Keys(o.Annotations)),
		func(key string) bool { return !strings.HasPrefix(key, nginx.AnnotationPrefix) })
	o = o.DeepCopy()
	for _, key := range ignored {
		delete(o.Annotations, key)
	}
	i := ingress.Convert(o)
	i.IgnoredAnnotations = ignored
	return i
}

// withoutHabits is for other controllers than nginx. They do not redirect to HTTPS by themselves, and those of the
// clouds end prefixes with a star.
func withoutHabits(i *model.Ingress) {
	i.EditPolicy().HTTPSRedirect = model.RedirectNever
	for _, rule := range i.Rules {
		for k := range rule.Paths {
			if p := &rule.Paths[k]; p.Type == model.PathStringPrefix {
				p.Path = strings.TrimSuffix(p.Path, "*")
			}
		}
	}
}
