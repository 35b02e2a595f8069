package ingress

import (
	"cmp"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addDefaultBackend adds the default backend of an Ingress: for the hosts in its rules, or else for every host.
func (h *hostBuilder) addDefaultBackend(i *model.Ingress, rules []ingressRule) {
	switch {
	case i.DefaultBackend == nil || !hasRulesForHost(i, h.key) || h.yieldsToCatchAll(i):
		return
	case len(i.Rules) == 0 && i.Policy().StaticResponse != nil:
		h.reportNginxDifference(i, "ignores the redirect of an Ingress without rules")
	case len(i.Rules) == 0:
	case h.key == "":
		h.reportNginxDifference(i, "ignores a default backend beside rules without a host")
	case h.locationOwners != nil && i != rules[0].ingress && h.emulateNginx(i):
		h.addFinding(i.Name, model.PathTaken.Sharedf("its default backend has no effect for %s, as in ingress-nginx, because "+
			"Ingress %s is older; move it there, or add a rule for path /", h.describeHost(), rules[0].ingress.Name))
		return
	}

	r := newRule(i, *i.DefaultBackend, h.hostname)
	h.hasRules, r.Default = true, true
	h.claimDefault(r)
}

func (h *hostBuilder) claimDefault(r *ruleBuilder) {
	if h.defaultRule == nil {
		h.defaultRule = r
	} else if h.defaultRule.ingress != r.ingress {
		h.addFinding(r.ingress.Name, model.PathTaken.Findingf("the default backend of %s is that of the older %s; delete one of the "+
			"two", h.describeHost(), h.defaultRule.Source))
	}
}

// addClassDefaultBackend gives the paths without a rule to the default backend of the class. As in ingress-nginx, they have
// the annotations of the host's oldest Ingress.
func (h *hostBuilder) addClassDefaultBackend(rules []ingressRule) {
	if len(rules) == 0 || h.defaultRule != nil || rules[0].RedirectTo != "" {
		return
	}

	i := rules[0].ingress
	if i.TakenOverConfig == nil || i.Policy().StaticResponse != nil {
		return
	}

	if i.TakenOverConfig.Flags.DefaultBackend.Name == "" {
		if h.hostname != "" { // rules without a host may be those of any class
			h.unmatched = notFoundRule(i, h.hostname)
		}
		return
	}

	h.defaultRule = newRule(i, model.IngressBackend{}, h.hostname)
	h.defaultRule.Default = true
	h.defaultRule.Backends[0].Pool = table.PoolName{Service: i.TakenOverConfig.Flags.DefaultBackend}
}

// notFoundRule ends with error 404, after the redirect to HTTPS, the limits and the access control of an Ingress.
func notFoundRule(i *model.Ingress, host string) *ruleBuilder {
	r := newRule(i, model.IngressBackend{}, host)
	p := i.Policy()
	r.Default = true
	r.Backends = []table.Backend{{Weight: 1}}
	r.ErrorPool = nil
	r.Policy = &model.RoutePolicy{
		HTTPSRedirect:   p.HTTPSRedirect,
		ProxyOptions:    p.ProxyOptions,
		CORS:            p.CORS,
		SkipAccessLog:   p.SkipAccessLog,
		ResponseHeaders: p.ResponseHeaders,
		Snippet:         p.Snippet,
		Limits:          p.Limits,
	}
	if !r.FailsClosed() {
		r.Policy.Access = p.Access
	}

	r.FailClosedReason = ""
	return r
}

// classFallback returns the rule that gives all other requests to the default backend of a class; nil if it has none.
func classFallback(c *model.ProxyConfig) *table.Rule {
	if c == nil || c.Flags.DefaultBackend.Name == "" {
		return nil
	}

	policy := &model.RoutePolicy{HTTPSRedirect: model.RedirectNever}
	if len(c.BlockedCIDRs) > 0 {
		policy.Access = &model.AccessControl{Deny: c.BlockedCIDRs}
	}

	return withClassSnippets(table.Rule{
		Default:          true,
		Controller:       c,
		HeaderBlocks:     c.BlockedHeaders,
		HSTS:             c.Headers.HSTS,
		Policy:           policy,
		FailClosedReason: strings.Join(c.FailClosedSettings, ", "),
		Backends:         []table.Backend{{Pool: table.PoolName{Service: c.Flags.DefaultBackend}, Weight: 1}},
	})
}

// healthRule returns the rule with which ingress-nginx answers probes for every unknown host. c may be nil.
func healthRule(c *model.ProxyConfig) *table.Rule {
	if c == nil {
		return nil
	}
	return &table.Rule{
		Match: table.Match{Type: model.PathStringPrefix, Path: cmp.Or(c.Flags.HealthPath, "/healthz")},
		Policy: &model.RoutePolicy{
			HTTPSRedirect:  model.RedirectNever,
			SkipAccessLog:  true,
			StaticResponse: &model.StaticResponse{Status: 200},
		},
	}
}
