package ingress

import (
	"slices"
	"strings"

	"minato/internal/model"
)

// This file has the annotations that ingress-nginx writes into the server block of a host. They count for the paths of
// all its Ingresses.

// failsWholeHostClosed reports whether an Ingress closes all paths of its hosts. Of a canary, ingress-nginx ignores
// snippets, but not certificates.
func failsWholeHostClosed(i *model.Ingress) bool {
	return i.Protection().CoversHosts && (i.Canary == nil || i.Server.ClientCertificates)
}

// applyHostFailClosed extends protection of a whole host, such as client certificates, to its other rules.
func (h *hostBuilder) applyHostFailClosed(i *model.Ingress) {
	whole := failsWholeHostClosed(i)
	if !whole && !i.Server.VerifiesBackends {
		return
	}
	if whole {
		h.failUnmatchedClosed()
	}
	for _, r := range h.allRules() {
		secure := r.FirstPool().Upstream.Protocol.UsesTLS() && !r.Passthrough
		if !r.FailsClosed() && (whole || secure) {
			r.failClosed(model.UnsupportedProtection{Annotations: i.Protection().Annotations, CoversHosts: whole, From: &i.Name})
		}
	}
}

// failUnmatchedClosed leaves only error 404 to the paths without a rule.
func (h *hostBuilder) failUnmatchedClosed() {
	h.serverBlock = nil     // its locations could reach a server
	if h.unmatched != nil { // its 401 and 404 would reveal whether a password is right
		h.unmatched.editPolicy(func(p *model.RoutePolicy) { p.Access = nil })
	}
}

// addAppRoot redirects "/" if any Ingress of the host has app-root. As in nginx, that of the longest path counts.
func (h *hostBuilder) addAppRoot(rules []ingressRule) {
	root := h.lookupPath("/")
	var by *model.Ingress
	var longest string
	for n, claimed := range rules {
		if claimed.ingress.Policy().AppRoot == "" || claimed.RedirectTo != "" {
			continue
		}
		if n == 0 && h.mayUseLocation(claimed.ingress, nginxLocation{path: "/"}) { // the oldest Ingress needs no path
			by = claimed.ingress
		}
		for _, p := range claimed.Paths {
			if h.mayUseLocation(claimed.ingress, nginxLocationOf(p)) && compareNginxPaths(p.Path, longest) < 0 {
				by = claimed.ingress
				longest = p.Path
			}
		}
	}

	if by == nil {
		return
	}

	for _, r := range h.paths {
		if r.Backtracking != nil { // it may be the rule for "/"
			r.editPolicy(func(p *model.RoutePolicy) { p.AppRoot = by.Policy().AppRoot })
		}
	}

	switch {
	case root != nil:
		root.editPolicy(func(p *model.RoutePolicy) { p.AppRoot = by.Policy().AppRoot })
	case h.hostname != "":
		r := newRule(by, model.IngressBackend{}, h.hostname)
		r.Path = "/"
		r.OriginalPath = "/"
		r.Type = model.PathExact
		r.setRedirect(302, variablePart("http_host"), literalPart(by.Policy().AppRoot))
		h.add(r)
	}
}

// applyExemptions lets a certificate authority reach the rules for its challenges: over plain HTTP, and without authentication.
// As in ingress-nginx, the path of the rule decides and not that of a request, and lists of addresses still count.
func (r *ruleBuilder) applyExemptions() {
	noAuth := []string{model.ACMEChallengePath}
	noRedirect := []string{model.ACMEChallengePath}
	if c := r.ingress.TakenOverConfig; c != nil {
		noAuth, noRedirect = c.NoAuthPrefixes, c.NoRedirectPrefixes
	}

	begins := func(start string) bool { // Path has no ".." any more
		return strings.HasPrefix(r.OriginalPath, start) && strings.HasPrefix(r.Path+"/", start)
	}
	if slices.ContainsFunc(noRedirect, begins) {
		r.editPolicy(func(p *model.RoutePolicy) { p.HTTPSRedirect = model.RedirectNever })
	}

	if a := r.Policy.Access; a != nil && (a.Basic != nil || a.External != nil) && slices.ContainsFunc(noAuth, begins) {
		r.editPolicy(func(p *model.RoutePolicy) {
			p.Access = nil
			if len(a.Allow)+len(a.Deny) > 0 {
				p.Access = &model.AccessControl{Allow: a.Allow, Deny: a.Deny}
			}
		})
	}
}
