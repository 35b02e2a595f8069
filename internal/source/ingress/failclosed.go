package ingress

import (
	"maps"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
)

// MayRestrictAccess reports whether an Ingress may be meant to restrict access. It is used after converting the Ingress
// has panicked. It looks only at the names of the annotations, because their values may have caused the panic.
func MayRestrictAccess(ing *networkingv1.Ingress) bool {
	return hasIntent(ing, intentRestrictPaths) || hasIntent(ing, intentRestrictHosts)
}

// MayRestrictHosts is like MayRestrictAccess, but counts only restrictions that cover all paths of a host.
func MayRestrictHosts(ing *networkingv1.Ingress) bool {
	return hasIntent(ing, intentRestrictHosts)
}

// hasIntent reports whether the name of any annotation suggests the given intent. It ignores the values.
func hasIntent(ing *networkingv1.Ingress, want annotationIntent) bool {
	for key := range ing.Annotations {
		// Pass a dummy value, because an empty one would mean that the annotation is turned off.
		if intent, _ := classifyAnnotation(key, "unreadable"); intent == want {
			return true
		}
	}
	return false
}

// routingAnnotations lists the annotations that decide which requests an Ingress receives.
const routingAnnotations = "ingress.class use-regex rewrite-target server-alias canary ssl-passthrough"

// KeepRoutingAnnotations returns a copy of an Ingress with only the annotations that decide which requests it receives.
func KeepRoutingAnnotations(ing *networkingv1.Ingress) *networkingv1.Ingress {
	stripped := *ing
	stripped.Annotations = maps.Clone(ing.Annotations)
	maps.DeleteFunc(stripped.Annotations, func(key, _ string) bool {
		name := key[strings.LastIndexByte(key, '/')+1:]
		return !MatchesAny(routingAnnotations, name)
	})
	return &stripped
}

// FailClosedPaths returns an Ingress that matches the same requests as ing, and rejects all of them.
func FailClosedPaths(ing *model.Ingress) *model.Ingress {
	out := *ing
	out.Findings = nil
	out.Unparsed = nil

	// Keep the rewrite target, because it makes the paths match as regular expressions.
	out.SetPolicy(model.RoutePolicy{Rewrite: ing.Policy().Rewrite})

	protection := out.EditProtection()
	protection.Annotations = []string{"all of them (the Ingress is set aside)"}
	protection.CoversWholeHosts = protection.CoversWholeHosts || ing.Policy().TLS.HasClientAuth()

	if ing.Canary != nil {
		out.Canary = &model.Canary{} // a canary without a weight receives no traffic
	}
	return &out
}

// FailClosedHosts returns an Ingress that rejects all requests for the hosts of ing. Use it if the paths of ing are
// unusable, because then any request could be one that ing was meant to restrict.
func FailClosedHosts(ing *model.Ingress) *model.Ingress {
	out := FailClosedPaths(ing)
	out.SetPolicy(model.RoutePolicy{})
	out.EditProtection().CoversWholeHosts = true
	out.UseRegex = false
	out.Passthrough = false

	// Match every path of each host. An alias uses the paths of the host that it stands for.
	out.Rules = nil
	for _, rule := range ing.Rules {
		rule.Paths = nil
		if !rule.IsAlias {
			rule.Paths = []model.IngressPath{{Path: "/"}}
		}
		out.Rules = append(out.Rules, rule)
	}
	return out
}
