package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// serverBlockKey has what the server block of a rule is made of. Each part may be nil.
type serverBlockKey struct {
	oldest, additional *model.Ingress
	class              *model.ProxyConfig
}

// inheritanceKey is equal for the rules that inherit the same, so that the work does not grow with paths times directives.
type inheritanceKey struct {
	ingress                     *model.Ingress
	snippet                     *model.Snippet
	headerCount                 int
	noAccess, usesIngressAccess bool
}

// addSnippets gives each rule the server-snippet of the oldest Ingress that has one, and the snippets of its class.
// Outside of classes that were taken over, the rules of a younger Ingress also get its own.
func (h *hostBuilder) addSnippets(rules []ingressRule) {
	if len(rules) > 0 && rules[0].RedirectTo != "" { // a host that only redirects is another server
		return
	}

	var with []*model.Ingress
	for _, r := range rules {
		if r.ingress.Server.Snippet != nil && !slices.Contains(with, r.ingress) {
			with = append(with, r.ingress)
		}
	}

	servers := map[serverBlockKey]*table.Rule{}
	serverOf := func(r *ruleBuilder) *table.Rule {
		key := serverBlockKey{class: r.ingress.TakenOverConfig}
		if len(with) > 0 {
			key.oldest = with[0]
		}
		if own := r.ingress.Server.Snippet; own != nil && (key.oldest == nil || own.Raw != key.oldest.Server.Snippet.Raw) {
			key.additional = r.ingress
		}

		if key.additional != nil && key.oldest != nil && r.ingress.TakenOver {
			key.additional = nil
			h.addFinding(r.ingress.Name, model.SettingIgnored.Sharedf("its server-snippet has no effect for %s, as in ingress-nginx, "+
				"because the older Ingress %s has one; move the directives there", h.describeHost(), key.oldest.Name))
		}

		if _, has := servers[key]; !has {
			servers[key] = h.newServerBlock(key, r.ingress)
		}
		return servers[key]
	}

	heirs := map[inheritanceKey]*ruleBuilder{}
	for _, r := range append(h.allRules(), h.unmatched) {
		if r == nil || r.Passthrough {
			continue
		}
		p := r.Policy
		key := inheritanceKey{r.ingress, p.Snippet, len(p.ResponseHeaders), p.Access == nil, p.Access == r.ingress.Policy().Access}
		if first := heirs[key]; first == nil {
			h.reportFailClosedSnippet(r.ingress, p.Snippet)
			r.inheritServerBlock(serverOf(r))
			heirs[key] = r
		} else if first.Policy.Snippet != p.Snippet {
			r.copyInheritedSettings(first)
		}
	}

	closed := func(r ingressRule) bool {
		return r.ingress.Protection().CoversHosts || len(r.ingress.Protection().ConfigMapReasons) > 0
	}
	if len(rules) > 0 && !slices.ContainsFunc(rules, closed) {
		h.serverBlock = serverOf(newBareRule(append(with, rules[0].ingress)[0]))
	}
	h.failPassthroughClosed()
}

// newServerBlock returns the rule that stands for a server block; nil if it has no directives.
func (h *hostBuilder) newServerBlock(key serverBlockKey, of *model.Ingress) *table.Rule {
	var s *model.Snippet
	for _, i := range []*model.Ingress{key.oldest, key.additional} {
		if i != nil {
			h.reportFailClosedSnippet(i, i.Server.Snippet)
			s = s.Merge(i.Server.Snippet)
		}
	}

	if key.class != nil {
		h.reportFailClosedSnippet(of, key.class.Snippets.Server)
		s = s.Merge(key.class.Snippets.Server)
		if top := key.class.Snippets.HTTP; top != nil {
			inside := *cmp.Or(s, new(model.Snippet))
			inside.SnippetSettings = inside.Inherit(top.SnippetSettings)
			s = &inside
		}
	}

	if s == nil {
		return nil
	}

	r := newBareRule(cmp.Or(key.oldest, of))
	r.Policy = &model.RoutePolicy{HTTPSRedirect: model.RedirectNever, Snippet: s}
	return r.build(h.hostname)
}

// withClassSnippets gives a rule that belongs to no host the snippets of its class.
func withClassSnippets(bare table.Rule) *table.Rule {
	r := &ruleBuilder{Rule: bare, ingress: &model.Ingress{TakenOver: true, TakenOverConfig: bare.Controller}}
	r.inheritServerBlock(newHostBuilder("").newServerBlock(serverBlockKey{class: bare.Controller}, r.ingress))
	return &r.Rule
}

func (h *hostBuilder) reportFailClosedSnippet(i *model.Ingress, s *model.Snippet) {
	const most = 10
	reasons := s.FailClosedReasons()
	for _, reason := range reasons[:min(len(reasons), most)] {
		h.addFinding(i.Name, model.Closed.Findingf("%s", reason))
	}
}

// inheritServerBlock gives a rule the settings of its server, which may be nil.
func (r *ruleBuilder) inheritServerBlock(server *table.Rule) {
	if server == nil {
		return
	}

	outer := server.Policy.Snippet
	if outer.DependsOnRequest() {
		r.ServerBlock = server
	}

	r.editPolicy(func(p *model.RoutePolicy) {
		s := *cmp.Or(p.Snippet, new(model.Snippet))
		if len(s.AddressRules) == 0 && len(outer.AddressRules) > 0 {
			if a := p.Access; a != nil && a.SatisfyAny && len(a.Deny) > 0 && len(a.Allow) == 0 {
				all := *a // nginx may forget the server's rules here, so they must not replace a password
				all.SatisfyAny, p.Access = false, &all
			}
			p.Access = p.Access.WithAddressRules(outer.AddressRules)
		}

		s.SnippetSettings = s.Inherit(outer.SnippetSettings)
		s.Headers, p.Snippet, p.SkipAccessLog = nil, &s, p.SkipAccessLog || s.SkipAccessLog
		switch {
		case !r.ingress.TakenOver:
			p.ResponseHeaders = slices.Concat(outer.Headers, p.ResponseHeaders)
		case p.Access != nil && p.Access.External != nil: // ingress-nginx writes an add_header for its cookies
			added := func(h model.Header) bool { return h.Add }
			p.ResponseHeaders = slices.Concat(slices.DeleteFunc(slices.Clone(outer.Headers), added), p.ResponseHeaders)
		default:
			p.ResponseHeaders = model.InheritHeaders(outer.Headers, p.ResponseHeaders)
		}
	})
}

func (r *ruleBuilder) copyInheritedSettings(other *ruleBuilder) {
	r.ServerBlock = other.ServerBlock
	r.editPolicy(func(p *model.RoutePolicy) {
		o := other.Policy
		p.Snippet = o.Snippet
		p.ResponseHeaders = o.ResponseHeaders
		p.Access = o.Access
		p.SkipAccessLog = p.SkipAccessLog || o.Snippet.SkipAccessLog
	})
}

// failPassthroughClosed closes TLS connections to a Service whose requests a snippet protects.
func (h *hostBuilder) failPassthroughClosed() {
	p := h.passthrough
	if p == nil || p.FailsClosed() {
		return
	}

	for _, r := range h.allRules() {
		s := r.Policy.Snippet
		if r.FirstPool().Service == p.FirstPool().Service && s != nil && (s.MayReject() ||
			(r.ServerBlock != nil && r.ServerBlock.Policy.Snippet.MayReject()) ||
			(len(s.AddressRules) > 0 && r.Policy.Access != p.Policy.Access)) {
			p.failClosed(model.UnsupportedProtection{Annotations: []string{
				fmt.Sprintf("the snippets for %s (impossible with ssl-passthrough)", r.Source)}})
			return
		}
	}
}
