package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// serverBlockKey lists the sources of the snippets that make up a server block. Each field may be nil.
type serverBlockKey struct {
	oldestIngress *model.Ingress // the host's oldest Ingress with a server-snippet
	ownIngress    *model.Ingress // the rule's own Ingress, if its server-snippet applies as well
	class         *model.ProxyConfig
}

// inheritanceKey is a cache key for inheritServerBlock: rules with equal keys inherit the same settings. Without the
// cache, the work would be the number of paths times the number of directives.
type inheritanceKey struct {
	ingress                               *model.Ingress
	snippet                               *model.Snippet
	headerCount                           int
	hasNoAccessControl, usesIngressAccess bool
}

func newInheritanceKey(r *ruleBuilder) inheritanceKey {
	return inheritanceKey{
		ingress:            r.ingress,
		snippet:            r.Policy.Snippet,
		headerCount:        len(r.Policy.ResponseHeaders),
		hasNoAccessControl: r.Policy.Access == nil,
		usesIngressAccess:  r.Policy.Access == r.ingress.Policy().Access,
	}
}

// addSnippets applies server snippets to every rule of the host: that of the oldest Ingress that has one, and that of
// the class. In minato's own classes, each rule also gets the server-snippet of its own Ingress.
func (h *hostBuilder) addSnippets(rules []ingressRule) {
	if len(rules) > 0 && rules[0].RedirectTo != "" { // nginx has a separate server block for a host that only redirects
		return
	}

	var oldest *model.Ingress
	for _, rule := range rules {
		if rule.ingress.ServerSettings.Snippet != nil {
			oldest = rule.ingress
			break
		}
	}

	serverBlocks := map[serverBlockKey]*table.Rule{}
	serverBlockFor := func(ing *model.Ingress) *table.Rule {
		key := h.chooseServerSnippets(ing, oldest)
		if _, ok := serverBlocks[key]; !ok {
			serverBlocks[key] = h.newServerBlock(key, ing)
		}
		return serverBlocks[key]
	}

	// Let each rule inherit from its server block. Rules with the same key copy the result from the first of them.
	inherited := map[inheritanceKey]*ruleBuilder{}
	for _, r := range append(h.allRules(), h.notFoundRule) {
		if r == nil || r.Passthrough {
			continue
		}

		key := newInheritanceKey(r)
		first := inherited[key]
		if first == nil {
			h.reportFailClosedSnippet(r.ingress, r.Policy.Snippet)
			r.inheritServerBlock(serverBlockFor(r.ingress))
			inherited[key] = r
		} else if first.Policy.Snippet != r.Policy.Snippet { // equal snippets mean that first inherited nothing
			r.copyInheritedSettings(first)
		}
	}

	// h.serverBlock runs the snippets for paths that match no rule. Leave it nil if the whole host fails closed.
	failsHostClosed := func(rule ingressRule) bool {
		protection := rule.ingress.Protection()
		return protection.CoversWholeHosts || len(protection.ConfigMapReasons) > 0
	}
	if len(rules) > 0 && !slices.ContainsFunc(rules, failsHostClosed) {
		h.serverBlock = serverBlockFor(cmp.Or(oldest, rules[0].ingress))
	}
	h.failPassthroughClosed()
}

// chooseServerSnippets decides which snippets make up the server block for the rules of ing, and adds a finding if its
// own server-snippet is ignored. oldest is the host's oldest Ingress with a server-snippet, or nil.
func (h *hostBuilder) chooseServerSnippets(ing, oldest *model.Ingress) serverBlockKey {
	key := serverBlockKey{oldestIngress: oldest, class: ing.TakenOverConfig}
	snippet := ing.ServerSettings.Snippet
	if snippet == nil || (oldest != nil && snippet.Raw == oldest.ServerSettings.Snippet.Raw) {
		return key
	}

	if oldest != nil && ing.TakenOver {
		h.addFinding(ing.Name, model.SettingIgnored.Sharedf("its server-snippet has no effect for %s, as in "+
			"ingress-nginx, because the older Ingress %s has one; move the directives there", h.describeHost(), oldest.Name))
		return key
	}

	key.ownIngress = ing
	return key
}

// newServerBlock merges the snippets listed in key into a rule that represents the server block for the rules of ing.
// It returns nil if there are no snippets.
func (h *hostBuilder) newServerBlock(key serverBlockKey, ing *model.Ingress) *table.Rule {
	var merged *model.Snippet
	for _, source := range []*model.Ingress{key.oldestIngress, key.ownIngress} {
		if source != nil {
			h.reportFailClosedSnippet(source, source.ServerSettings.Snippet)
			merged = merged.Merge(source.ServerSettings.Snippet)
		}
	}

	if key.class != nil {
		h.reportFailClosedSnippet(ing, key.class.Snippets.Server)
		merged = merged.Merge(key.class.Snippets.Server)
		if httpBlock := key.class.Snippets.HTTP; httpBlock != nil {
			server := *cmp.Or(merged, new(model.Snippet))
			server.SnippetSettings = server.Inherit(httpBlock.SnippetSettings)
			merged = &server
		}
	}
	if merged == nil {
		return nil
	}

	r := newBareRule(cmp.Or(key.oldestIngress, ing))
	r.Policy = &model.RoutePolicy{HTTPSRedirect: model.RedirectNever, Snippet: merged}
	return r.build(h.hostname)
}

// withClassSnippets returns a copy of rule with the snippets from its class's ConfigMap applied. It is for rules
// outside any host, such as the class's default backend.
func withClassSnippets(rule table.Rule) *table.Rule {
	placeholder := &model.Ingress{TakenOver: true, TakenOverConfig: rule.ProxyConfig}
	serverBlock := newHostBuilder("").newServerBlock(serverBlockKey{class: rule.ProxyConfig}, placeholder)

	r := &ruleBuilder{Rule: rule, ingress: placeholder}
	r.inheritServerBlock(serverBlock)
	return &r.Rule
}

func (h *hostBuilder) reportFailClosedSnippet(ing *model.Ingress, snippet *model.Snippet) {
	const maxFindings = 10
	reasons := snippet.FailClosedReasons()
	for _, reason := range reasons[:min(len(reasons), maxFindings)] {
		h.addFinding(ing.Name, model.Closed.Findingf("%s", reason))
	}
}

// inheritServerBlock applies the settings of a server block, which may be nil, to the rule.
func (r *ruleBuilder) inheritServerBlock(serverBlock *table.Rule) {
	if serverBlock == nil {
		return
	}

	// Directives such as "if", "rewrite" and "location" depend on the request, so keep the server block to run them later.
	// Static settings, such as headers, are merged into the rule below.
	outer := serverBlock.Policy.Snippet
	if outer.DependsOnRequest() {
		r.ServerBlock = serverBlock
	}

	r.editPolicy(func(p *model.RoutePolicy) {
		snippet := *cmp.Or(p.Snippet, new(model.Snippet))
		// As in nginx, allow and deny are inherited only if the location has none of its own. There, an allowlist counts too.
		hasNginxAllowlist := r.ingress.TakenOver && p.Access != nil && len(p.Access.Allow) > 0
		if len(snippet.AddressRules) == 0 && len(outer.AddressRules) > 0 && !hasNginxAllowlist {
			p.Access = inheritAddressRules(p.Access, outer.AddressRules)
		}

		snippet.SnippetSettings = snippet.Inherit(outer.SnippetSettings)
		snippet.Headers = nil // response headers go into p.ResponseHeaders instead
		p.Snippet = &snippet
		p.SkipAccessLog = p.SkipAccessLog || snippet.SkipAccessLog

		// minato's own classes send the response headers of both the server block and the location. Classes taken over from
		// ingress-nginx follow nginx's rules for inheriting headers.
		switch {
		case !r.ingress.TakenOver:
			p.ResponseHeaders = slices.Concat(outer.Headers, p.ResponseHeaders)
		case p.Access != nil && p.Access.External != nil:
			// With auth-url, ingress-nginx adds an add_header for the auth cookies to the location. In nginx, a location with
			// its own add_header inherits none from the server block.
			headers := slices.DeleteFunc(slices.Clone(outer.Headers), func(h model.Header) bool { return h.Add })
			p.ResponseHeaders = slices.Concat(headers, p.ResponseHeaders)
		default:
			p.ResponseHeaders = model.InheritHeaders(outer.Headers, p.ResponseHeaders)
		}
	})
}

// inheritAddressRules returns access, which may be nil, with the allow and deny directives of the server block.
func inheritAddressRules(access *model.AccessControl, rules []model.AddressRule) *model.AccessControl {
	// With "satisfy any", an inherited allow rule lets clients in without a password. If the location has a denylist and
	// no allowlist, nginx might not inherit that rule. To be safe, require all checks to pass in that case.
	if access != nil && access.SatisfyAny && len(access.Deny) > 0 && len(access.Allow) == 0 {
		satisfyAll := *access
		satisfyAll.SatisfyAny = false
		access = &satisfyAll
	}
	return access.WithAddressRules(rules)
}

// copyInheritedSettings gives r the result of inheritServerBlock from another rule with the same inheritanceKey.
func (r *ruleBuilder) copyInheritedSettings(other *ruleBuilder) {
	r.ServerBlock = other.ServerBlock
	r.editPolicy(func(p *model.RoutePolicy) {
		p.Snippet = other.Policy.Snippet
		p.ResponseHeaders = other.Policy.ResponseHeaders
		p.Access = other.Policy.Access
		p.SkipAccessLog = p.SkipAccessLog || other.Policy.Snippet.SkipAccessLog
	})
}

// failPassthroughClosed makes TLS passthrough fail closed if a snippet protects requests for the same Service, because
// passthrough connections would bypass that snippet.
func (h *hostBuilder) failPassthroughClosed() {
	passthrough := h.passthrough
	if passthrough == nil || passthrough.FailsClosed() {
		return
	}

	for _, r := range h.allRules() {
		sameService := r.FirstPool().Service == passthrough.FirstPool().Service
		if sameService && r.hasSnippetProtectionBeyond(passthrough.Policy.Access) {
			reason := fmt.Sprintf("the snippets for %s (impossible with ssl-passthrough)", r.Source)
			passthrough.failClosed(model.UnsupportedProtection{Annotations: []string{reason}})
			return
		}
	}
}

// hasSnippetProtectionBeyond reports whether the rule's snippets may reject a request that passes the access control
// given as enforced.
func (r *ruleBuilder) hasSnippetProtectionBeyond(enforced *model.AccessControl) bool {
	snippet := r.Policy.Snippet
	if snippet == nil {
		return false
	}
	if snippet.MayReject() || (r.ServerBlock != nil && r.ServerBlock.Policy.Snippet.MayReject()) {
		return true
	}
	return len(snippet.AddressRules) > 0 && r.Policy.Access != enforced
}
