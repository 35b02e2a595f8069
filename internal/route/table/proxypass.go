package table

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// proxyPassPool returns the name of the pool for the target of a proxy_pass directive.
func proxyPassPool(pass *model.ProxyPass) PoolName {
	pool := PoolName{Service: pass.Service, Port: pass.Port, Upstream: pass.Upstream}
	if pass.Service.Name == "" {
		pool.Host = pass.Host
	}
	return pool
}

// proxyPassPools returns the pools of all proxy_pass directives in the rule's snippet. r may be nil.
func (r *Rule) proxyPassPools() []PoolReference {
	if r == nil || r.Policy == nil || r.Policy.Snippet == nil {
		return nil
	}

	var uses []PoolReference
	for _, pass := range r.Policy.Snippet.ProxyPasses {
		uses = append(uses, PoolReference{Pool: proxyPassPool(pass), Source: r.Source})
	}
	return uses
}

// activeProxyPass returns the proxy_pass of the last "if" whose condition was true, or else the proxy_pass of the
// enclosing block. It returns nil if neither has one.
func (r *snippetRunner) activeProxyPass(block *model.Snippet) *model.ProxyPass {
	if r.lastTrueIf != nil && r.lastTrueIf.ProxyPass != nil {
		return r.lastTrueIf.ProxyPass
	}
	return block.ProxyPass
}

// applyProxyPass replaces the backends of rule with the target of a proxy_pass.
func (r *snippetRunner) applyProxyPass(rule *Rule, pass *model.ProxyPass) {
	r.ProxyPass = pass
	rule.Backends = []Backend{{Pool: proxyPassPool(pass), Weight: 1, Source: rule.Source}}

	policy := rule.Policy
	policy.Upstream = pass.Upstream
	policy.Affinity = nil
	policy.HashBy = nil
	if pass.MaxBody != nil {
		policy.MaxBody = *pass.MaxBody
	}
}

// proxyPassRule returns the rule for a request that a location block forwards with proxy_pass. parent is the rule or
// server block that contains the location, and the result keeps a parent rule's access control.
//
// prefix is the part of the path that the location matched. It is empty after a rewrite inside the location, because
// nginx sends a rewritten path unchanged.
func (r *snippetRunner) proxyPassRule(
	pass *model.ProxyPass, prefix string, parent *Rule, settings model.SnippetSettings,
) (*Rule, error) {
	// If the proxy_pass URL has a path, it replaces the prefix that the location matched.
	if pass.Path != "" && prefix != "" {
		path := pass.Path + strings.TrimPrefix(r.Path.Normalized, prefix)
		if hasDotSegment(path) { // "/css../admin" must not escape from the directory
			return nil, ErrAmbiguousPath
		}

		var err error
		r.proxyPassPath, err = parseRewrittenPath(path)
		if err != nil {
			return nil, err
		}
	}

	// The location forwards the request, so the parent's own response and rewrite do not apply.
	rule := r.snippetHandledRule(parent, settings)
	r.applyProxyPass(rule, pass)
	rule.Policy.StaticResponse = nil
	rule.Policy.RewriteQuery = nil
	rule.Rewrite = nil
	rule.ResponseBlocksAccess = false

	inServerBlock := parent == r.serverBlock
	if inServerBlock {
		setServerProxyPassDefaults(rule.Policy, pass, prefix)
	}

	// As in nginx, the usual proxy headers are not sent from a server block, or if the location sets headers of its own.
	r.OmitProxyHeaders = inServerBlock || len(settings.ProxyPassHeaders) > 0
	if r.OmitProxyHeaders {
		setProxyPassHeaders(rule.Policy, pass, settings.ProxyPassHeaders)
	}
	return rule, nil
}

// setServerProxyPassDefaults configures policy for a proxy_pass in a location of the server block, where no rule's
// settings apply. It buffers requests, denies the blocked CIDRs and rewrites the Location header of redirects.
func setServerProxyPassDefaults(policy *model.RoutePolicy, pass *model.ProxyPass, prefix string) {
	policy.ProxyOptions.BufferRequest = true
	if len(pass.BlockedCIDRs) > 0 {
		policy.Access = &model.AccessControl{Deny: pass.BlockedCIDRs}
	}
	if pass.NoRedirect {
		return
	}

	// Like nginx's default proxy_redirect, replace the proxy_pass URL in Location headers with the location's prefix.
	if pass.Path == "" || prefix == "" {
		prefix = "/"
	}
	policy.ProxyOptions.Location = &model.Replacement{
		From: model.Template{{Literal: pass.Origin() + cmp.Or(pass.Path, "/")}},
		To:   model.Template{{Literal: prefix}},
	}
}

// setProxyPassHeaders replaces the request headers that policy sets, because in nginx one proxy_set_header cancels all
// inherited ones. The canceled headers are also stripped from the request: the server may trust them, so the client
// must not supply them.
func setProxyPassHeaders(policy *model.RoutePolicy, pass *model.ProxyPass, headers []model.Header) {
	policy.Host = model.Template{{Literal: pass.Authority}}
	policy.RequestHeaders = slices.Clone(policy.RequestHeaders)
	for i := range policy.RequestHeaders {
		policy.RequestHeaders[i].Value = nil // a header without a value is removed
	}

	for _, header := range headers {
		if header.Name != "Host" {
			policy.RequestHeaders = append(policy.RequestHeaders, header)
		} else if len(header.Value) > 0 {
			policy.Host = header.Value
		}
	}
}

// needsSlashRedirect reports whether nginx would redirect path by appending a slash. It does so for the request "/a" if
// loc is the location "/a/" and has a proxy_pass.
func needsSlashRedirect(loc *model.SnippetLocation, path string) bool {
	return loc.ProxyPass != nil && loc.Type != model.PathRegex && len(loc.Path) == len(path)+1 &&
		strings.TrimSuffix(loc.Path, "/") == path
}
