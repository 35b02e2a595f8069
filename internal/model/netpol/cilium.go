package netpol

import (
	"path"
	"slices"
	"strings"

	"minato/internal/model"
)

// Entities says to which of Cilium's entities an Endpoint belongs.
type Entities struct{ World, Cluster, Host, RemoteNode, Node, APIServer, Ingress Tristate }

// matchEntity reports whether the endpoint belongs to entity. The empty entity matches every endpoint.
func (e Entities) matchEntity(entity model.Entity) Tristate {
	switch entity {
	case "", model.EntityAll:
		return Yes
	case model.EntityWorld:
		return e.World
	case model.EntitySomeOutside:
		return min(e.World, Unknown) // at best Unknown, because the exact addresses are not known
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

// nameUnknownToCilium replaces Endpoint.Name if Cilium has not seen the DNS lookup. It matches no FQDN pattern.
const nameUnknownToCilium = "."

// matchesName reports whether the endpoint's DNS name matches a toFQDNs pattern. The empty pattern always matches.
func (e Endpoint) matchesName(pattern string) Tristate {
	switch {
	case pattern == "":
		return Yes
	case e.Name == "":
		return Unknown
	case e.Name == nameUnknownToCilium:
		return No
	}
	return MatchFQDN(pattern, e.Name)
}

// MatchFQDN reports whether a DNS name matches a pattern in Cilium's toFQDNs. The result is Unknown if a leading "**"
// would have to match several labels, because only Cilium 1.19 and later support that.
func MatchFQDN(pattern, name string) Tristate {
	if pattern == "*" || matchDNSGlob(pattern, name) {
		return Yes
	}

	extraLabels := strings.Count(name, ".") - strings.Count(pattern, ".")
	if !strings.HasPrefix(pattern, "**.") || extraLabels <= 0 {
		return No
	}
	// Add one "*." for each extra label, to see whether a newer Cilium would match.
	widened := strings.Repeat("*.", extraLabels) + pattern
	return unknownIf(matchDNSGlob(widened, name))
}

// matchDNSGlob reports whether name matches a pattern in which "*" never matches a dot. A malformed pattern matches
// nothing.
func matchDNSGlob(pattern, name string) bool {
	// path.Match has the same rule for slashes.
	matched, _ := path.Match(strings.ReplaceAll(pattern, ".", "/"), strings.ReplaceAll(name, ".", "/"))
	return matched
}

// ProxiesDNS reports whether a policy may send the client's DNS queries through Cilium's DNS proxy, so that Cilium sees
// which names the client looks up.
func ProxiesDNS(policies []model.NetworkPolicy, client Endpoint) bool {
	for _, policy := range policies {
		hasDNSRule := slices.ContainsFunc(policy.EgressRules, func(r model.PolicyRule) bool { return r.ProxiesDNS })
		if hasDNSRule && client.SelectedBy(policy) != No {
			return true
		}
	}
	return false
}

// OverridingPolicy returns a policy that may reverse verdict, the result of Decide, because minato cannot fully
// evaluate one of its rules. It returns false if there is no such policy.
func OverridingPolicy(
	policies []model.NetworkPolicy, d Direction, c Connection, verdict Tristate,
) (model.NetworkPolicy, bool) {
	subject, _ := d.Endpoints(c)

	partialIndex := -1 // the last policy with a matching rule that allows only some requests
	fullyAllowed := false
	for i, policy := range policies {
		rules, hasDirection := d.Rules(policy)
		if !hasDirection || subject.SelectedBy(policy) == No {
			continue
		}

		// An unsupported rule matters if it may match and opposes the verdict: it denies a connection that may be allowed, or
		// allows one that is denied.
		for _, rule := range policy.UnsupportedRules {
			contradicts := rule.Denies == (verdict != No)
			if contradicts && c.matchesRule(rule.PolicyRule, policy.Namespace, d) != No {
				return policy, true
			}
		}

		// Note whether the connection is allowed outright, or only for some requests, as by an HTTP rule.
		for _, rule := range rules {
			match := c.matchesRule(rule, policy.Namespace, d)
			switch {
			case rule.Partial && match != No:
				partialIndex = i
			case match == Yes:
				fullyAllowed = true
			}
		}
	}

	// A partial rule matters only if the connection is not denied, and no other rule allows all its requests.
	if partialIndex < 0 || fullyAllowed || verdict == No {
		return model.NetworkPolicy{}, false
	}
	return policies[partialIndex], true
}
