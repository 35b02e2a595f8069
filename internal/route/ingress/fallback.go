package ingress

import (
	"cmp"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addDefaultBackend adds spec.defaultBackend of an Ingress. It applies to the hosts in the Ingress's rules, or to every
// host if there are no rules.
func (h *hostBuilder) addDefaultBackend(ing *model.Ingress, rules []ingressRule) {
	if ing.DefaultBackend == nil || !hasRulesForHost(ing, h.key) || h.yieldsToCatchAll(ing) {
		return
	}

	switch {
	case len(ing.Rules) == 0:
		if ing.Policy().StaticResponse != nil {
			h.reportNginxDifference(ing, "ignores the redirect of an Ingress without rules")
		}
	case h.key == "":
		h.reportNginxDifference(ing, "ignores a default backend beside rules without a host")
	// On a host that has only ingress-nginx rules, only the oldest Ingress may provide the default backend.
	case h.locationOwners != nil && ing != rules[0].ingress && h.tryEmulateNginx(ing):
		h.addFinding(ing.Name, model.PathTaken.Sharedf("its default backend has no effect for %s, as in ingress-nginx, "+
			"because Ingress %s is older; move it there, or add a rule for path /", h.describeHost(), rules[0].ingress.Name))
		return
	}

	r := newRule(ing, *ing.DefaultBackend, h.hostname)
	r.IsDefault = true
	h.hasRules = true
	h.claimDefaultRule(r)
}

// claimDefaultRule makes r the host's default rule. If another Ingress already provides one, it adds a finding instead.
func (h *hostBuilder) claimDefaultRule(r *ruleBuilder) {
	if h.defaultRule == nil {
		h.defaultRule = r
	} else if h.defaultRule.ingress != r.ingress {
		h.addFinding(r.ingress.Name, model.PathTaken.Findingf(
			"the default backend of %s is that of the older %s; delete one of the two",
			h.describeHost(), h.defaultRule.Source))
	}
}

// addClassDefaultBackend sends paths without a rule to the default backend of the class, or answers them with a 404 if
// the class has none. As in ingress-nginx, the annotations of the host's oldest Ingress apply to these requests.
func (h *hostBuilder) addClassDefaultBackend(rules []ingressRule) {
	if len(rules) == 0 || h.defaultRule != nil || rules[0].RedirectTo != "" {
		return
	}

	oldest := rules[0].ingress
	if oldest.TakenOverConfig == nil || oldest.Policy().StaticResponse != nil {
		return
	}

	service := oldest.TakenOverConfig.Flags.DefaultBackend
	if service.Name == "" {
		if h.hostname != "" { // skip rules without a host, because they may belong to several classes
			h.notFoundRule = notFoundRule(oldest, h.hostname)
		}
		return
	}

	h.defaultRule = newRule(oldest, model.IngressBackend{}, h.hostname)
	h.defaultRule.IsDefault = true
	h.defaultRule.Backends[0].Pool = table.PoolName{Service: service}
}

// notFoundRule returns a rule that applies the HTTPS redirect, limits and access control of an Ingress before a request
// gets a 404.
func notFoundRule(ing *model.Ingress, host string) *ruleBuilder {
	r := newRule(ing, model.IngressBackend{}, host)
	r.IsDefault = true
	r.Backends = []table.Backend{{Weight: 1}}
	r.ErrorPool = nil

	policy := ing.Policy()
	r.Policy = &model.RoutePolicy{
		HTTPSRedirect:   policy.HTTPSRedirect,
		ProxyOptions:    policy.ProxyOptions,
		CORS:            policy.CORS,
		SkipAccessLog:   policy.SkipAccessLog,
		ResponseHeaders: policy.ResponseHeaders,
		Snippet:         policy.Snippet,
		Limits:          policy.Limits,
	}
	// An Ingress that fails closed has incomplete access control. Send its 404 without any access checks.
	if !r.FailsClosed() {
		r.Policy.Access = policy.Access
	}

	r.FailClosedReason = "" // send the 404 even if the Ingress fails closed, because no backend is exposed
	return r
}

// classDefaultBackendRule returns the rule that sends all unmatched requests to the default backend of a class. It
// returns nil if class is nil or has no default backend.
func classDefaultBackendRule(class *model.ProxyConfig) *table.Rule {
	if class == nil || class.Flags.DefaultBackend.Name == "" {
		return nil
	}

	policy := &model.RoutePolicy{HTTPSRedirect: model.RedirectNever}
	if len(class.BlockedCIDRs) > 0 {
		policy.Access = &model.AccessControl{Deny: class.BlockedCIDRs}
	}

	return withClassSnippets(table.Rule{
		IsDefault:        true,
		ProxyConfig:      class,
		HeaderDenyRules:  class.BlockedHeaders,
		HSTS:             class.Headers.HSTS,
		Policy:           policy,
		FailClosedReason: strings.Join(class.FailClosedSettings, ", "),
		Backends:         []table.Backend{{Pool: table.PoolName{Service: class.Flags.DefaultBackend}, Weight: 1}},
	})
}

// healthRule returns the rule that answers health probes for any unknown host, as ingress-nginx does. It returns nil if
// class is nil.
func healthRule(class *model.ProxyConfig) *table.Rule {
	if class == nil {
		return nil
	}
	return &table.Rule{
		Match: table.Match{Type: model.PathStringPrefix, Path: cmp.Or(class.Flags.HealthPath, "/healthz")},
		Policy: &model.RoutePolicy{
			HTTPSRedirect:  model.RedirectNever,
			SkipAccessLog:  true,
			StaticResponse: &model.StaticResponse{Status: 200},
		},
	}
}
