package table

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// proxyPassPool returns the pool for the server of a proxy_pass.
func proxyPassPool(pass *model.ProxyPass) PoolName {
	pool := PoolName{Service: pass.Service, Port: pass.Port, Upstream: pass.Upstream}
	if pass.Service.Name == "" {
		pool.Host = pass.Host
	}
	return pool
}

// proxyPassPools returns the pools that the snippet of a rule names. r may be nil.
func (r *Rule) proxyPassPools() (all []PoolUse) {
	if r != nil && r.Policy != nil && r.Policy.Snippet != nil {
		for _, p := range r.Policy.Snippet.ProxyPasses {
			all = append(all, PoolUse{proxyPassPool(p), r.Source})
		}
	}
	return all
}

// activeProxyPass returns the proxy_pass of the last "if" that held, or else that of the block around it; nil if there is none.
func (r *snippetRunner) activeProxyPass(block *model.Snippet) *model.ProxyPass {
	return cmp.Or(cmp.Or(r.activeIf, emptySnippet).ProxyPass, block.ProxyPass)
}

// applyProxyPass gives a request to the server of a proxy_pass, in place of the backends of out.
func (r *snippetRunner) applyProxyPass(out *Rule, to *model.ProxyPass) {
	p := out.Policy
	r.ProxyPass, out.Backends = to, []Backend{{Pool: proxyPassPool(to), Weight: 1, Source: out.Source}}
	p.Upstream = to.Upstream
	p.Affinity = nil
	p.HashBy = nil
	p.MaxBody = *cmp.Or(to.MaxBody, &p.MaxBody)
}

// proxyPassRule returns the rule for a request that a location gives to another server. Within the location of a rule, it
// keeps the protection of that rule. start is the part of the path that the location stands for; it is empty after a
// rewrite within the location, whose result nginx sends as it is.
func (r *snippetRunner) proxyPassRule(to *model.ProxyPass, start string, of *Rule, settings model.SnippetSettings) (*Rule, error) {
	if to.Path != "" && start != "" {
		path := to.Path + strings.TrimPrefix(r.Path.Normalized, start)
		if hasDotSegment(path) { // "/css../admin" must not leave the folder
			return nil, ErrAmbiguousPath
		}
		var err error
		if r.proxyPassPath, err = parseRewrittenPath(path); err != nil {
			return nil, err
		}
	}

	out := r.standaloneRule(of, settings)
	r.applyProxyPass(out, to)
	p := out.Policy
	p.StaticResponse = nil
	p.RewriteQuery = nil
	out.Rewrite = nil
	out.ResponseBlocksAccess = false
	if of == r.serverBlock {
		p.ProxyOptions.BufferRequest = true
		if len(to.BlockedCIDRs) > 0 {
			p.Access = &model.AccessControl{Deny: to.BlockedCIDRs}
		}
		if !to.NoRedirect {
			if to.Path == "" || start == "" {
				start = "/"
			}
			p.ProxyOptions.Location = &model.Replacement{
				From: model.Template{{Literal: to.Origin() + cmp.Or(to.Path, "/")}},
				To:   model.Template{{Literal: start}},
			}
		}
	}

	r.OmitProxyHeaders = of == r.serverBlock || len(settings.ProxyPassHeaders) > 0
	if r.OmitProxyHeaders {
		setProxyPassHeaders(p, to, settings.ProxyPassHeaders)
	}
	return out, nil
}

// setProxyPassHeaders replaces the headers of a policy, as one proxy_set_header does in nginx. The server may trust the old
// ones, so they must not come from the client.
func setProxyPassHeaders(p *model.RoutePolicy, to *model.ProxyPass, all []model.Header) {
	p.Host, p.RequestHeaders = model.Template{{Literal: to.Authority}}, slices.Clone(p.RequestHeaders)
	for i := range p.RequestHeaders {
		p.RequestHeaders[i].Value = nil
	}
	for _, h := range all {
		if h.Name != "Host" {
			p.RequestHeaders = append(p.RequestHeaders, h)
		} else if len(h.Value) > 0 {
			p.Host = h.Value
		}
	}
}

// needsSlashRedirect reports whether nginx redirects a path to that of a location, which has one more slash.
func needsSlashRedirect(loc *model.SnippetLocation, path string) bool {
	return loc.ProxyPass != nil && loc.Type != model.PathRegex && len(loc.Path) == len(path)+1 &&
		strings.TrimSuffix(loc.Path, "/") == path
}
