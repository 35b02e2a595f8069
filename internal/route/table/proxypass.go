package table

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// passPool returns the pool for the server of a proxy_pass.
func passPool(p *model.ProxyPass) PoolName {
	n := PoolName{Service: p.Service, Port: p.Port, Upstream: p.Upstream}
	if p.Service.Name == "" {
		n.Host = p.Host
	}
	return n
}

// passPools returns the pools that the snippet of a rule names. r may be nil.
func (r *Rule) passPools() (all []PoolUse) {
	if r != nil && r.Policy != nil && r.Policy.Snippet != nil {
		for _, p := range r.Policy.Snippet.ProxyPasses {
			all = append(all, PoolUse{passPool(p), r.Source})
		}
	}
	return all
}

// passOf returns the proxy_pass of the last "if" that held, or else that of the block around it; nil if there is none.
func (r *runner) passOf(block *model.Snippet) *model.ProxyPass {
	return cmp.Or(cmp.Or(r.branch, noSnippet).ProxyPass, block.ProxyPass)
}

// divert gives a request to the server of a proxy_pass, in place of the backends of out.
func (r *runner) divert(out *Rule, to *model.ProxyPass) {
	p := out.Policy
	r.ProxyPass, out.Backends = to, []Backend{{Pool: passPool(to), Weight: 1, Source: out.Source}}
	p.Upstream = to.Upstream
	p.Affinity = nil
	p.HashBy = nil
	p.MaxBody = *cmp.Or(to.MaxBody, &p.MaxBody)
}

// passOn returns the rule for a request that a location gives to another server. Within the location of a rule, it
// keeps the protection of that rule. start is the part of the path that the location stands for; it is empty after a
// rewrite within the location, whose result nginx sends as it is.
func (r *runner) passOn(to *model.ProxyPass, start string, of *Rule, settings model.SnippetSettings) (*Rule, error) {
	if to.Path != "" && start != "" {
		path := to.Path + strings.TrimPrefix(r.Path.Normalized, start)
		if hasSteps(path) { // "/css../admin" must not leave the folder
			return nil, ErrAmbiguousPath
		}
		var err error
		if r.target, err = parseMade(path); err != nil {
			return nil, err
		}
	}

	out := r.ownAnswer(of, settings)
	r.divert(out, to)
	p := out.Policy
	p.StaticResponse = nil
	p.RewriteQuery = nil
	out.Rewrite = nil
	out.ResponseBlocksAccess = false
	if of == r.server {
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

	r.OmitProxyHeaders = of == r.server || len(settings.ProxyPassHeaders) > 0
	if r.OmitProxyHeaders {
		setPassHeaders(p, to, settings.ProxyPassHeaders)
	}
	return out, nil
}

// setPassHeaders replaces the headers of a policy, as one proxy_set_header does in nginx. The server may trust the old
// ones, so they must not come from the client.
func setPassHeaders(p *model.RoutePolicy, to *model.ProxyPass, all []model.Header) {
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

// lacksSlash reports whether nginx redirects a path to that of a location, which has one more slash.
func lacksSlash(l *model.SnippetLocation, path string) bool {
	return l.ProxyPass != nil && l.Type != model.PathRegex && len(l.Path) == len(path)+1 &&
		strings.TrimSuffix(l.Path, "/") == path
}
