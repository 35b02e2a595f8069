package netpol

import (
	"path"
	"slices"
	"strings"

	"minato/internal/model"
)

// Entities says whether an Endpoint belongs to each of the entities that Cilium policies can name, such as "world".
type Entities struct{ World, Cluster, Host, RemoteNode, Node, APIServer, Ingress Tristate }

// matchEntity reports whether the endpoint belongs to entity. The empty entity matches every endpoint.
func (e Entities) matchEntity(entity model.Entity) Tristate {
	switch entity {
	case "", model.EntityAll:
		return Yes
	case model.EntityWorld:
		return e.World
	case model.EntityUnknownExternal:
		return min(e.World, Unknown) // the rule's exact addresses are unknown, so never Yes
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

// nameUnknownToCilium replaces Endpoint.DNSName if Cilium has not seen the DNS lookup. It matches no FQDN pattern.
const nameUnknownToCilium = "."

// matchesName reports whether the endpoint's DNS name matches a toFQDNs pattern. The empty pattern always matches.
func (e Endpoint) matchesName(pattern string) Tristate {
	switch {
	case pattern == "":
		return Yes
	case e.DNSName == "":
		return Unknown
	case e.DNSName == nameUnknownToCilium:
		return No
	}
	return MatchFQDN(pattern, e.DNSName)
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
	// Since Cilium 1.19, "**." matches several labels. Imitate that by repeating "*.".
	widened := strings.Repeat("*.", extraLabels) + pattern
	return unknownIf(matchDNSGlob(widened, name))
}

// matchDNSGlob reports whether name matches a pattern in which "*" never matches a dot. A malformed pattern matches
// nothing.
func matchDNSGlob(pattern, name string) bool {
	// In path.Match, "*" never matches a slash, so turn the dots into slashes.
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

// OverridingPolicy returns a policy that could make verdict wrong, because it has a rule that minato cannot fully
// evaluate. verdict is the result of Decide. The second result is false if there is no such policy.
func OverridingPolicy(
	policies []model.NetworkPolicy, d Direction, c Connection, verdict Tristate,
) (model.NetworkPolicy, bool) {
	subject, _ := d.Endpoints(c)

	partialIndex := -1 // index of a policy that allows the connection only for some HTTP requests
	fullyAllowed := false
	for i, policy := range policies {
		rules, hasDirection := d.Rules(policy)
		if !hasDirection || subject.SelectedBy(policy) == No {
			continue
		}

		// An unsupported deny rule could overturn an allowed connection, and an unsupported allow rule a denied one.
		for _, rule := range policy.UnsupportedRules {
			contradicts := rule.Denies == (verdict != No)
			if contradicts && c.matchesRule(rule.PolicyRule, policy.Namespace, d) != No {
				return policy, true
			}
		}

		for _, rule := range rules {
			match := c.matchesRule(rule, policy.Namespace, d)
			switch {
			case rule.AllowsOnlySomeRequests && match != No:
				partialIndex = i
			case match == Yes:
				fullyAllowed = true
			}
		}
	}

	// A rule for only some requests is irrelevant if the connection is denied, or if another rule allows all requests.
	if partialIndex < 0 || fullyAllowed || verdict == No {
		return model.NetworkPolicy{}, false
	}
	return policies[partialIndex], true
}
