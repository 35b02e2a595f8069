package ingress

import (
	"cmp"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// addDefault adds the default backend of an Ingress: for the hosts in its rules, or else for every host.
func (h *host) addDefault(i *model.Ingress, rules []claimedRule) {
	switch {
	case i.DefaultBackend == nil || !hasRules(i, h.key) || h.yieldsToCatchAll(i):
		return
	case len(i.Rules) == 0 && i.Policy().StaticResponse != nil:
		h.unlike(i, "ignores the redirect of an Ingress without rules")
	case len(i.Rules) == 0:
	case h.key == "":
		h.unlike(i, "ignores a default backend beside rules without a host")
	case h.locations != nil && i != rules[0].ingress && h.asNginx(i):
		h.note(i.Name, model.PathTaken.Sharedf("its default backend has no effect for %s, as in ingress-nginx, because "+
			"Ingress %s is older; move it there, or add a rule for path /", h.title(), rules[0].ingress.Name))
		return
	}

	r := newRule(i, *i.DefaultBackend, h.name)
	h.ruled, r.Default = true, true
	h.setDefault(r)
}

func (h *host) setDefault(r *rule) {
	if h.byDefault == nil {
		h.byDefault = r
	} else if h.byDefault.of != r.of {
		h.note(r.of.Name, model.PathTaken.Findingf("the default backend of %s is that of the older %s; delete one of the "+
			"two", h.title(), h.byDefault.Source))
	}
}

// addClassDefault gives the paths without a rule to the default backend of the class. As in ingress-nginx, they have
// the annotations of the host's oldest Ingress.
func (h *host) addClassDefault(rules []claimedRule) {
	if len(rules) == 0 || h.byDefault != nil || rules[0].RedirectTo != "" {
		return
	}

	i := rules[0].ingress
	if i.TakenOverConfig == nil || i.Policy().StaticResponse != nil {
		return
	}

	if i.TakenOverConfig.Flags.DefaultBackend.Name == "" {
		if h.name != "" { // rules without a host may be those of any class
			h.unmatched = notFoundRule(i, h.name)
		}
		return
	}

	h.byDefault = newRule(i, model.IngressBackend{}, h.name)
	h.byDefault.Default = true
	h.byDefault.Backends[0].Pool = table.PoolName{Service: i.TakenOverConfig.Flags.DefaultBackend}
}

// notFoundRule ends with error 404, after the redirect to HTTPS, the limits and the access control of an Ingress.
func notFoundRule(i *model.Ingress, host string) *rule {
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
