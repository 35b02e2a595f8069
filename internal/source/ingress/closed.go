package ingress

import (
	"maps"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/model"
)

// MayProtect reports whether an Ingress may ask to keep requests out. It judges by the names of the annotations,
// because their values may be the cause of the panic.
func MayProtect(o *networkingv1.Ingress) bool {
	return asksFor(o, demandPaths) || asksFor(o, demandHosts)
}

// MayProtectHosts is MayProtect for all paths of its hosts.
func MayProtectHosts(o *networkingv1.Ingress) bool { return asksFor(o, demandHosts) }

func asksFor(o *networkingv1.Ingress, want demandKind) bool {
	for key := range o.Annotations {
		if kind, _ := demanded(key, "unreadable"); kind == want {
			return true
		}
	}
	return false
}

// matching are the annotations that decide which requests an Ingress gets.
const matching = "ingress.class use-regex rewrite-target server-alias canary ssl-passthrough"

// OnlyMatching returns a copy of o with only the annotations that decide which requests it gets.
func OnlyMatching(o *networkingv1.Ingress) *networkingv1.Ingress {
	plain := *o
	plain.Annotations = maps.Clone(o.Annotations)
	maps.DeleteFunc(plain.Annotations, func(key, _ string) bool {
		return !MatchesAny(matching, key[strings.LastIndexByte(key, '/')+1:])
	})
	return &plain
}

// ClosedPaths returns an Ingress that gets the same requests as i, and refuses them all.
func ClosedPaths(i *model.Ingress) *model.Ingress {
	out := *i
	out.Findings, out.Written = nil, nil
	out.SetPolicy(model.RoutePolicy{Rewrite: i.Policy().Rewrite}) // it makes the paths regular expressions
	closed := out.EditProtection()
	closed.Annotations = []string{"all of them (the Ingress is set aside)"}
	closed.Hosts = closed.Hosts || i.Policy().TLS.ChecksClients()
	if i.Canary != nil {
		out.Canary = &model.Canary{} // it gets no share
	}
	return &out
}

// ClosedHosts returns an Ingress that refuses all requests for the hosts of i. It is for an Ingress whose paths are not
// usable, so that any request may be one that it protects.
func ClosedHosts(i *model.Ingress) *model.Ingress {
	out := ClosedPaths(i)
	out.SetPolicy(model.RoutePolicy{})
	out.EditProtection().Hosts = true
	out.Regex, out.Passthrough, out.Rules = false, false, nil
	for _, r := range i.Rules {
		if r.Paths = nil; !r.Alias {
			r.Paths = []model.IngressPath{{Path: "/"}}
		}
		out.Rules = append(out.Rules, r)
	}
	return out
}
