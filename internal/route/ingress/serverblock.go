package ingress

import (
	"slices"
	"strings"

	"minato/internal/model"
)

// This file handles the annotations that ingress-nginx writes into the server block of a host. They apply to the paths
// of all Ingresses for that host.

// failsWholeHostClosed reports whether the unsupported protection of an Ingress makes all paths of its hosts fail
// closed. On a canary, ingress-nginx ignores snippets but not client certificates.
func failsWholeHostClosed(ing *model.Ingress) bool {
	return ing.Protection().CoversHosts && (!isCanary(ing) || ing.Server.ClientCertificates)
}

// failHostClosedIfNeeded makes other rules of the host fail closed if ing asks for unsupported host-wide protection, such
// as client certificates. Unsupported verification of backends affects only the rules that use TLS to their backends.
func (h *hostBuilder) failHostClosedIfNeeded(ing *model.Ingress) {
	wholeHost := failsWholeHostClosed(ing)
	if !wholeHost && !ing.Server.VerifiesBackends {
		return
	}

	if wholeHost {
		h.restrictUnmatchedPathsTo404()
	}
	for _, r := range h.allRules() {
		usesBackendTLS := r.FirstPool().Upstream.Protocol.UsesTLS() && !r.Passthrough
		if !r.FailsClosed() && (wholeHost || usesBackendTLS) {
			r.failClosed(model.UnsupportedProtection{
				Annotations: ing.Protection().Annotations,
				CoversHosts: wholeHost,
				From:        &ing.Name,
			})
		}
	}
}

// restrictUnmatchedPathsTo404 makes sure that paths without a rule get nothing but a 404.
func (h *hostBuilder) restrictUnmatchedPathsTo404() {
	h.serverBlock = nil // its locations could forward requests with proxy_pass

	// The difference between 401 and 404 would reveal whether a password is correct.
	if h.notFoundRule != nil {
		h.notFoundRule.editPolicy(func(p *model.RoutePolicy) { p.Access = nil })
	}
}

// addAppRoot redirects "/" if any Ingress of the host has the app-root annotation.
func (h *hostBuilder) addAppRoot(rules []ingressRule) {
	root := h.lookupPath("/")
	ing := h.findAppRootIngress(rules)
	if ing == nil {
		return
	}

	appRoot := ing.Policy().AppRoot
	setAppRoot := func(p *model.RoutePolicy) { p.AppRoot = appRoot }
	for _, r := range h.paths {
		if r.Backtracking != nil { // lookupPath skips these, but they may match "/"
			r.editPolicy(setAppRoot)
		}
	}

	// Let the rule that serves "/" redirect it. If there is no such rule, add one that only redirects.
	switch {
	case root != nil:
		root.editPolicy(setAppRoot)
	case h.hostname != "":
		r := newRule(ing, model.IngressBackend{}, h.hostname)
		r.Path = "/"
		r.OriginalPath = "/"
		r.Type = model.PathExact
		r.setRedirect(302, variablePart("http_host"), literalPart(appRoot))
		h.add(r)
	}
}

// findAppRootIngress returns the Ingress whose app-root applies to the host, or nil. As in nginx, the Ingress with the
// longest path wins.
func (h *hostBuilder) findAppRootIngress(rules []ingressRule) *model.Ingress {
	var winner *model.Ingress
	var longest string
	for i, rule := range rules {
		if rule.ingress.Policy().AppRoot == "" || rule.RedirectTo != "" {
			continue
		}

		if i == 0 && h.mayUseLocation(rule.ingress, rootLocation) { // the oldest Ingress needs no path
			winner = rule.ingress
		}
		for _, path := range rule.Paths {
			if h.mayUseLocation(rule.ingress, nginxLocationOf(path)) && compareNginxPaths(path.Path, longest) < 0 {
				winner = rule.ingress
				longest = path.Path
			}
		}
	}
	return winner
}

// exemptFromAuthAndRedirect turns off the HTTPS redirect and authentication for exempt paths, so that a certificate authority can
// reach ACME challenges. As in ingress-nginx, the rule's path decides rather than the request's, and source IP lists
// still apply.
func (r *ruleBuilder) exemptFromAuthAndRedirect() {
	noAuthPrefixes := []string{model.ACMEChallengePath}
	noRedirectPrefixes := []string{model.ACMEChallengePath}
	if class := r.ingress.TakenOverConfig; class != nil {
		noAuthPrefixes = class.NoAuthPrefixes
		noRedirectPrefixes = class.NoRedirectPrefixes
	}

	// The normalized path must have the prefix too, or ".." could lead out of it.
	hasPrefix := func(prefix string) bool {
		return strings.HasPrefix(r.OriginalPath, prefix) && strings.HasPrefix(r.Path+"/", prefix)
	}
	if slices.ContainsFunc(noRedirectPrefixes, hasPrefix) {
		r.editPolicy(func(p *model.RoutePolicy) { p.HTTPSRedirect = model.RedirectNever })
	}

	access := r.Policy.Access
	requiresAuth := access != nil && (access.Basic != nil || access.External != nil)
	if requiresAuth && slices.ContainsFunc(noAuthPrefixes, hasPrefix) {
		r.editPolicy(func(p *model.RoutePolicy) {
			p.Access = nil
			if len(access.Allow)+len(access.Deny) > 0 {
				p.Access = &model.AccessControl{Allow: access.Allow, Deny: access.Deny}
			}
		})
	}
}
