package ingress

import (
	"slices"
	"strings"

	"minato/internal/model"
)

// This file handles the annotations that ingress-nginx writes into the server block of a host. They apply to the paths
// of all Ingresses for that host.

// failsWholeHostClosed reports whether all paths of an Ingress's hosts must reject requests, because the Ingress asks
// for host-wide protection that minato cannot provide. For a canary, only client certificates count, because
// ingress-nginx ignores a canary's snippets.
func failsWholeHostClosed(ing *model.Ingress) bool {
	return ing.Protection().CoversWholeHosts && (!isCanary(ing) || ing.ServerSettings.RequiresClientCertificate)
}

// failHostClosedIfNeeded makes all rules of the host fail closed if ing asks for host-wide protection that minato
// cannot provide, such as unsupported client certificate settings. If only the verification of backend certificates is
// unsupported, only the rules with TLS backends fail closed.
func (h *hostBuilder) failHostClosedIfNeeded(ing *model.Ingress) {
	wholeHost := failsWholeHostClosed(ing)
	if !wholeHost && !ing.ServerSettings.VerifiesBackends {
		return
	}

	if wholeHost {
		h.restrictUnmatchedPathsTo404()
	}
	for _, r := range h.allRules() {
		usesBackendTLS := r.FirstPool().Upstream.Protocol.UsesTLS() && !r.Passthrough
		if !r.FailsClosed() && (wholeHost || usesBackendTLS) {
			r.failClosed(model.UnsupportedProtection{
				Annotations:      ing.Protection().Annotations,
				CoversWholeHosts: wholeHost,
				SourceIngress:    &ing.Name,
			})
		}
	}
}

// restrictUnmatchedPathsTo404 makes sure that paths without a rule get nothing but a 404.
func (h *hostBuilder) restrictUnmatchedPathsTo404() {
	h.serverBlock = nil // its locations could forward requests with proxy_pass

	// Remove authentication from the 404 too. Otherwise clients could test passwords: a wrong one gets 401, a right one
	// 404.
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
		if r.BacktrackingRegexp != nil { // lookupPath skips backtracking regexes, but they may match "/"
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

		if i == 0 && h.mayUseLocation(rule.ingress, rootLocation) { // the oldest Ingress qualifies even without paths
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

// exemptFromAuthAndRedirect turns off authentication and the HTTPS redirect if the rule's path is exempt. By default,
// the ACME challenge path is, so that a certificate authority can reach it. As in ingress-nginx, the path in the rule
// decides, not the path in the request. Allowlists and denylists still apply.
func (r *ruleBuilder) exemptFromAuthAndRedirect() {
	noAuthPrefixes := []string{model.ACMEChallengePath}
	noRedirectPrefixes := []string{model.ACMEChallengePath}
	if class := r.ingress.TakenOverConfig; class != nil {
		noAuthPrefixes = class.NoAuthPrefixes
		noRedirectPrefixes = class.NoRedirectPrefixes
	}

	// Check the normalized path too, because a path such as "PREFIX/../admin" must not be exempt.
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
