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
func (c *collector) convertIngresses() (ingresses []*model.Ingress) {
	isNginxLike := func(text string) bool { return strings.Contains(text, "nginx") || strings.Contains(text, "minato") }
	hasNginxClass := false
	for _, class := range c.Classes {
		hasNginxClass = hasNginxClass || isNginxLike(class.Controller)
	}

	for _, o := range c.ingresses {
		ing := ingress.Convert(o)
		if c.nginxClasses[ing.Class] != nil { // the Builder reads it again, with the defaults of the ConfigMap
			ingresses = append(ingresses, ing)
			continue
		}

		controller := c.Classes[ing.Class].Controller
		if controller != "" && controller != ingress.ControllerName {
			ing = convertWithoutNginxAnnotations(o)
		}
		if !isNginxLike(controller) && !isNginxLike(ing.Class) && !ing.UseRegex && (ing.Class != "" || !hasNginxClass) {
			removeNginxDefaults(ing)
		}
		if !isNginxLike(controller) && !isNginxLike(ing.Class) {
			ing.SetProtection(model.UnsupportedProtection{})
		}

		for key := range o.Annotations {
			ing.HasNginxOrgAnnotations = ing.HasNginxOrgAnnotations || strings.HasPrefix(key, "nginx.org/")
		}

		ing.Final = true // so that these changes stay
		ingresses = append(ingresses, ing)
	}
	return ingresses
}

// convertWithoutNginxAnnotations converts an Ingress for a controller that does not read the annotations of ingress-nginx.
func convertWithoutNginxAnnotations(o *networkingv1.Ingress) *model.Ingress {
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

// removeNginxDefaults is for other controllers than nginx. They do not redirect to HTTPS by themselves, and those of the
// clouds end prefixes with a star.
func removeNginxDefaults(i *model.Ingress) {
	i.EditPolicy().HTTPSRedirect = model.RedirectNever
	for _, rule := range i.Rules {
		for k := range rule.Paths {
			if p := &rule.Paths[k]; p.Type == model.PathStringPrefix {
				p.Path = strings.TrimSuffix(p.Path, "*")
			}
		}
	}
}
