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

// convertIngresses converts each Ingress the way its own controller would interpret it, as far as that is known.
func (c *collector) convertIngresses() (ingresses []*model.Ingress) {
	isNginxLike := func(text string) bool { return strings.Contains(text, "nginx") || strings.Contains(text, "minato") }
	hasNginxClass := false
	for _, class := range c.IngressClasses {
		hasNginxClass = hasNginxClass || isNginxLike(class.Controller)
	}

	for _, o := range c.ingresses {
		ing := ingress.Convert(o)
		// the snapshot's Builder converts it again, with the defaults of ingress-nginx's ConfigMap
		if c.nginxClasses[ing.Class] != nil {
			ingresses = append(ingresses, ing)
			continue
		}

		controller := c.IngressClasses[ing.Class].Controller
		if controller != "" && controller != model.IngressController {
			ing = convertWithoutNginxAnnotations(o)
		}

		// Keep nginx's default HTTPS redirect and path matching if the controller may be nginx. Keep the Ingress's
		// unsupported access protection only if the controller is known to be nginx or minato.
		usesNginx := isNginxLike(controller) || isNginxLike(ing.Class)
		mayUseNginx := ing.UseRegex || (ing.Class == "" && hasNginxClass)
		if !usesNginx && !mayUseNginx {
			removeNginxDefaults(ing)
		}
		if !usesNginx {
			ing.SetProtection(model.UnsupportedProtection{})
		}

		for key := range o.Annotations {
			ing.HasNginxOrgAnnotations = ing.HasNginxOrgAnnotations || strings.HasPrefix(key, "nginx.org/")
		}

		ing.SkipReparse = true // keeps the snapshot's Builder from undoing these changes
		ingresses = append(ingresses, ing)
	}
	return ingresses
}

// convertWithoutNginxAnnotations converts an Ingress for a controller that does not read the annotations of
// ingress-nginx.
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

// removeNginxDefaults adapts an Ingress to controllers other than nginx. They do not redirect to HTTPS by default, and
// cloud controllers write prefixes with a trailing "*".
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
