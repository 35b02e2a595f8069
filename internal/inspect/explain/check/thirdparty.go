package check

import (
	"maps"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
)

// checkTraefikRoutes checks Traefik's routes in a namespace, or in all namespaces if it is "".
func (c *checker) checkTraefikRoutes(namespace string) {
	if kinds := c.ThirdParty.UnreadRoutes; len(kinds) > 0 {
		c.addUnchecked("Traefik's routes, because this account may not list " + explain.JoinFirstThree(kinds, ", "))
	}

	absent := len(c.ThirdParty.Routes) > 0 && c.Traefik().IsAbsent()
	for _, r := range c.ThirdParty.Routes {
		if namespace != "" && r.Ref.Namespace != namespace {
			continue
		}
		// A Traefik object with several routes appears here once per route. Count and report the object only once.
		if r.Index == 0 {
			c.report.Routes++
		}
		if !absent {
			c.checkTraefikRoute(r)
		} else if r.Index == 0 {
			c.addFinding(model.SettingIgnored, Note, r.Ref.Kind, r.Ref.ObjectName, "", cause.UnservedRouteReason(r.Ref))
		}
	}
}

func (c *checker) checkTraefikRoute(r *facts.TraefikRoute) {
	for _, p := range c.Traefik().Problems(r) {
		c.addProblemOnce(p, Broken)
	}
	for _, p := range r.Warnings {
		c.addProblemOnce(p, Doubtful)
	}
	for _, p := range r.Notes {
		c.addProblemOnce(p, Note)
	}

	for _, b := range r.Backends {
		port, _ := c.Traefik().BackendPort(r, b)
		switch {
		// The port is unknown, or the backend gets no traffic.
		case port == nil || b.RequestFraction == 0:
		case c.noBackendReasons[b.Service] != "" && !c.FromManifests: // in manifests, only the Service gets this
			finding := model.BackendNotReady.Findingf("its backend is Service %s, and %s", b.Service,
				c.noBackendReasons[b.Service])
			c.addProblemOnce(facts.ThirdPartyProblem{Object: b.Object, Field: b.Field + ".name", Finding: finding}, Broken)
		default:
			const managed = false // Traefik serves the route
			c.checkBackendPolicies(b.Object, b.Field+".name", b.Service, port, managed)
		}
	}
}

// addProblemOnce adds a finding for p unless it was already reported. Several routes may share the faulty object.
func (c *checker) addProblemOnce(p facts.ThirdPartyProblem, s Severity) {
	if c.reportedProblems[p] {
		return
	}
	c.reportedProblems[p] = true

	f := c.addFinding(p.Code, s, p.Object.Kind, p.Object.ObjectName, p.Field, p.Text)
	f.Cause = p.Cause
	f.IsAdvisory = p.IsAdvisory
	if p.Fix != "" {
		f.Advice = []string{p.Fix}
	}
}

// checkThirdPartyPolicies reports the third-party network policies, such as Calico's or Cilium's, that have no effect
// or that minato cannot evaluate.
func (c *checker) checkThirdPartyPolicies(namespace string) {
	inScope := func(o model.ObjectRef) bool { return namespace == "" || o.Namespace == "" || o.Namespace == namespace }
	if kinds := c.ThirdParty.UnreadPolicies; len(kinds) > 0 && !c.IsInstance {
		c.addUnchecked("other policy APIs, which this account may not list: " + strings.Join(kinds, ", "))
	}

	for _, p := range c.ThirdParty.Problems {
		switch {
		case !inScope(p.Object) || c.IsInstance:
		case p.Code == model.UncheckedPolicy:
			c.addUnchecked(p.Text)
		default:
			c.addProblemOnce(p, Doubtful)
		}
	}

	for _, policyNamespace := range slices.Sorted(maps.Keys(c.ThirdParty.Policies)) {
		for _, p := range c.ThirdParty.Policies[policyNamespace] {
			switch {
			case !inScope(p.Ref()):
			// `minato up` enforces only NetworkPolicies.
			case c.IsInstance:
				c.addProblemOnce(facts.ThirdPartyProblem{Object: p.Ref(), Finding: policy.NotEnforcedFinding(p)}, Note)
			case len(p.UnsupportedRules) > 0:
				c.addUnchecked(p.Ref().String() + ": minato does not evaluate all of its rules")
			}
		}
	}
}
