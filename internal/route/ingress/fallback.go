package ingress

import (
	"cmp"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addClassDefault gives the paths without a rule to the default backend of the class. As in ingress-nginx, they have
// the annotations of the host's oldest Ingress. Without a default backend, they only get its redirect to HTTPS.
func (h *host) addClassDefault(rules []claimedRule) {
	if len(rules) == 0 || h.byDefault != nil || rules[0].To != "" {
		return
	}
	i := rules[0].ingress
	if i.Controller == nil || i.Policy.Answer != nil {
		return
	}
	if i.Controller.Flags.DefaultBackend.Name == "" {
		if h.name != "" { // rules without a host may be those of any class
			h.unmatched = &table.Rule{Controller: i.Controller,
				Policy: &model.RoutePolicy{HTTPS: i.Policy.HTTPS, Proxying: i.Policy.Proxying}}
		}
		return
	}
	h.byDefault = newRule(i, model.IngressBackend{}, h.name)
	h.byDefault.Default = true
	h.byDefault.Backends[0].Pool = table.PoolName{Service: i.Controller.Flags.DefaultBackend}
}

// classFallback returns the rule that gives all other requests to the default backend of a class; nil if it has none.
func classFallback(c *model.Controller) *table.Rule {
	if c == nil || c.Flags.DefaultBackend.Name == "" {
		return nil
	}
	policy := &model.RoutePolicy{HTTPS: model.RedirectNever}
	if len(c.Block) > 0 {
		policy.Access = &model.Access{Deny: c.Block}
	}
	return withClassSnippets(table.Rule{Default: true, Controller: c, Blocks: c.Blocks, HSTS: c.Headers.HSTS,
		Policy: policy, ClosedBecause: strings.Join(c.Unprotected, ", "),
		Backends: []table.Backend{{Pool: table.PoolName{Service: c.Flags.DefaultBackend}, Weight: 1}}})
}

// healthRule returns the rule with which ingress-nginx answers probes for every unknown host. c may be nil.
func healthRule(c *model.Controller) *table.Rule {
	if c == nil {
		return nil
	}
	return &table.Rule{Match: table.Match{Type: model.PathStart, Path: cmp.Or(c.Flags.HealthPath, "/healthz")},
		Policy: &model.RoutePolicy{HTTPS: model.RedirectNever, Unlogged: true, Answer: &model.Answer{Status: 200}}}
}
