package ingress

import (
	"maps"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
)

// MayRestrictAccess reports whether an Ingress may ask to keep requests out. It judges by the names of the annotations,
// because their values may be the cause of the panic.
func MayRestrictAccess(o *networkingv1.Ingress) bool {
	return hasIntent(o, intentRestrictPaths) || hasIntent(o, intentRestrictHosts)
}

// MayRestrictHosts is MayRestrictAccess for all paths of its hosts.
func MayRestrictHosts(o *networkingv1.Ingress) bool { return hasIntent(o, intentRestrictHosts) }

func hasIntent(o *networkingv1.Ingress, want annotationIntent) bool {
	for key := range o.Annotations {
		if kind, _ := classifyAnnotation(key, "unreadable"); kind == want {
			return true
		}
	}
	return false
}

// routingAnnotations are the annotations that decide which requests an Ingress gets.
const routingAnnotations = "ingress.class use-regex rewrite-target server-alias canary ssl-passthrough"

// KeepRoutingAnnotations returns a copy of o with only the annotations that decide which requests it gets.
func KeepRoutingAnnotations(o *networkingv1.Ingress) *networkingv1.Ingress {
	plain := *o
	plain.Annotations = maps.Clone(o.Annotations)
	maps.DeleteFunc(plain.Annotations, func(key, _ string) bool {
		return !MatchesAny(routingAnnotations, key[strings.LastIndexByte(key, '/')+1:])
	})
	return &plain
}

// FailClosedPaths returns an Ingress that gets the same requests as i, and refuses them all.
func FailClosedPaths(i *model.Ingress) *model.Ingress {
	out := *i
	out.Findings, out.Raw = nil, nil
	out.SetPolicy(model.RoutePolicy{Rewrite: i.Policy().Rewrite}) // it makes the paths regular expressions
	closed := out.EditProtection()
	closed.Annotations = []string{"all of them (the Ingress is set aside)"}
	closed.CoversHosts = closed.CoversHosts || i.Policy().TLS.HasClientAuth()
	if i.Canary != nil {
		out.Canary = &model.Canary{} // it gets no share
	}
	return &out
}

// FailClosedHosts returns an Ingress that refuses all requests for the hosts of i. It is for an Ingress whose paths are
// not usable, so that any request may be one that it protects.
func FailClosedHosts(i *model.Ingress) *model.Ingress {
	out := FailClosedPaths(i)
	out.SetPolicy(model.RoutePolicy{})
	out.EditProtection().CoversHosts = true
	out.UseRegex = false
	out.Passthrough = false
	out.Rules = nil
	for _, r := range i.Rules {
		r.Paths = nil
		if !r.Alias {
			r.Paths = []model.IngressPath{{Path: "/"}}
		}
		out.Rules = append(out.Rules, r)
	}
	return out
}
