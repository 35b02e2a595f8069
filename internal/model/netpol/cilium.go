package netpol

import (
	"path"
	"slices"
	"strings"

	"minato/internal/model"
)

// Entities says which of Cilium's entities an End is.
type Entities struct{ World, Cluster, Host, RemoteNode, Node, APIServer, Ingress Tristate }

func (e Entities) matchEntity(entity model.Entity) Tristate {
	switch entity {
	case "", model.EntityAll:
		return Yes
	case model.EntityWorld:
		return e.World
	case model.EntitySomeOutside:
		return min(e.World, Unknown)
	case model.EntityNone:
		return No
	case model.EntityCluster:
		return e.Cluster
	case model.EntityHost:
		return e.Host
	case model.EntityRemoteNode:
		return e.RemoteNode
	case model.EntityNodes:
		return e.Node
	case model.EntityAPIServer:
		return e.APIServer
	case model.EntityIngress:
		return e.Ingress
	}
	return Unknown
}

// unobservedName is the Name of an End whose lookup Cilium has not seen.
const unobservedName = "."

func (e Endpoint) matchesName(pattern string) Tristate {
	switch {
	case pattern == "":
		return Yes
	case e.Name == "":
		return Unknown
	case e.Name == unobservedName:
		return No
	}
	return MatchFQDN(pattern, e.Name)
}

// MatchFQDN applies a pattern of toFQDNs. Only Cilium 1.19 and later let a leading ** stand for several labels.
func MatchFQDN(pattern, name string) Tristate {
	matches := func(pattern string) bool { // no star matches a dot, as none of a path matches a slash
		ok, _ := path.Match(strings.ReplaceAll(pattern, ".", "/"), strings.ReplaceAll(name, ".", "/"))
		return ok // a malformed pattern matches nothing
	}
	if pattern == "*" || matches(pattern) {
		return Yes
	}
	more := strings.Count(name, ".") - strings.Count(pattern, ".")
	return min(Unknown, FromBool(strings.HasPrefix(pattern, "**.") && more > 0 &&
		matches(strings.Repeat("*.", more)+pattern)))
}

// ProxiesDNS reports whether Cilium may see the names that a client looks up.
func ProxiesDNS(policies []model.NetworkPolicy, client Endpoint) bool {
	return slices.ContainsFunc(policies, func(p model.NetworkPolicy) bool {
		return slices.ContainsFunc(p.EgressRules, func(r model.PolicyRule) bool { return r.ProxiesDNS }) &&
			client.SelectedBy(p) != No
	})
}

// OverridingPolicy returns a policy with a rule that is not evaluated, and that may reverse the answer of Decide.
func OverridingPolicy(
	policies []model.NetworkPolicy, d Direction, c Connection, allowed Tristate,
) (model.NetworkPolicy, bool) {
	subject, _ := d.Endpoints(c)
	partly := -1
	whole := false
	for i, p := range policies {
		rules, applies := d.Rules(p)
		if !applies || subject.SelectedBy(p) == No {
			continue
		}

		for _, r := range p.UnsupportedRules {
			if r.Denies == (allowed != No) && c.matchesRule(r.PolicyRule, p.Namespace, d) != No {
				return p, true
			}
		}

		for _, r := range rules {
			if a := c.matchesRule(r, p.Namespace, d); r.Partial && a != No {
				partly = i
			} else if a == Yes {
				whole = true
			}
		}
	}

	if partly < 0 || whole || allowed == No {
		return model.NetworkPolicy{}, false
	}
	return policies[partly], true
}
