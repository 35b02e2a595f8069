package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/pcre"
)

// hostBuilder holds the state of one host while it is compiled.
type hostBuilder struct {
	*hostReport
	key                         string
	hasRules                    bool // false if the host has only a certificate
	certificates                *table.TLSEntry
	otherNamespacesCertificates *table.TLSEntry
	ruleSet

	ownerNamespace         string // namespace of the oldest Ingress with rules for the host
	backtrackingRegexCount int    // number of regular expressions that RE2 does not support

	variant           pathVariant
	locationOwners    map[nginxLocation]*model.Ingress // nil unless all rules come from ingress-nginx
	catchAllIngress   *model.Ingress                   // the Ingress with a default backend and no rules, or nil
	displacedRootRule *ruleBuilder                     // the first rule for "/" that catchAllIngress has replaced

	// These fields are set only when compiling one namespace's rules without a host; see compilePartitions.
	classUsesRegex    bool           // the class treats all paths as regular expressions
	sharedTLSSettings *model.HostTLS // TLS handshake settings that an older namespace has chosen, or nil
}

func newHostBuilder(key string) *hostBuilder {
	return &hostBuilder{key: key, hostReport: &hostReport{hostname: patternForKey(key).Name}}
}

// addIngresses adds all Ingresses that name the host, oldest first. If two claim the same path, the older one gets it
// and the other gets a finding. ingressesForHost is used to look up the main host of an alias.
func (h *hostBuilder) addIngresses(ingresses []*model.Ingress, ingressesForHost func(key string) []*model.Ingress) {
	ingresses = h.filterByHostOwner(ingresses)

	mainIngresses := withoutCanaries(ingresses)
	if owner := findAliasOwner(h.key, mainIngresses); owner != nil {
		h.addAlias(owner, mainIngresses, ingressesForHost)
	} else {
		h.addRules(mainIngresses)
	}
	h.addCanaries(ingresses)

	for _, ing := range ingresses {
		if namesHostDirectly(ing, h.key) {
			h.failHostClosedIfNeeded(ing)
		}
	}
	h.mergeTLSSettings(ingresses)
}

// build returns the host for the table, and records its rules in the report.
func (h *hostBuilder) build() *table.Host {
	host := &table.Host{
		HostPattern:        patternForKey(h.key),
		TLS:                h.certificates,
		TLSSettings:        h.tlsSettings,
		FallThrough:        !h.hasRules, // a host with only a certificate passes requests on, e.g. to a wildcard
		ServerBlock:        h.serverBlock,
		OwnerNamespace:     h.ownerNamespace,
		OtherNamespacesTLS: h.otherNamespacesCertificates,
	}
	if h.notFoundRule != nil {
		host.NotFoundRule = h.notFoundRule.build(h.hostname)
	}

	var ordered []*table.Rule
	for _, r := range h.allRules() {
		rule := r.build(h.hostname)
		h.recordRule(rule)
		if r.Passthrough {
			host.Passthrough = rule
		} else {
			ordered = append(ordered, rule)
		}
	}
	if h.serverBlock != nil {
		h.recordRule(h.serverBlock)
	}

	host.Rules = table.NewRules(ordered...)
	return host
}

// addRules adds the rules and the certificate of a host that is not an alias. Later steps build on earlier ones.
func (h *hostBuilder) addRules(ingresses []*model.Ingress) {
	rules, useRegex := h.orderedRules(ingresses)
	for _, rule := range rules {
		h.hasRules = true
		h.addPaths(rule, useRegex)
	}
	h.reportHiddenPaths()
	h.reportAliasDifferences(rules)

	for _, ing := range ingresses {
		h.addDefaultBackend(ing, rules)
	}

	h.addPassthrough(ingresses)
	for _, ing := range ingresses {
		h.addCertificate(ing)
	}

	h.addResponseForUnmatchedPaths(rules)
	h.addClassDefaultBackend(rules)
	h.addAppRoot(rules)
	if !useRegex {
		h.addSlashRedirects(rules)
	}
	h.addSnippets(rules)
}

// orderedRules returns the host's rules in the order in which they claim paths, and whether those paths are regular
// expressions.
func (h *hostBuilder) orderedRules(ingresses []*model.Ingress) (rules []ingressRule, useRegex bool) {
	rules = h.collectRules(ingresses)
	if h.key == "" {
		h.catchAllIngress = findCatchAll(ingresses)
	}

	useRegex = h.classUsesRegex || slices.ContainsFunc(rules, ingressRule.usesRegex)
	useRegex = h.applyNginxOrder(rules, useRegex)
	return rules, useRegex
}

func isCanary(ing *model.Ingress) bool { return ing.Canary != nil }

func withoutCanaries(ingresses []*model.Ingress) []*model.Ingress {
	return slices.DeleteFunc(slices.Clone(ingresses), isCanary)
}

// ingressRule is an entry of spec.rules, together with its Ingress.
type ingressRule struct {
	ingress *model.Ingress
	model.IngressRule
}

// usesRegex reports whether this rule makes ingress-nginx treat all paths of the host as regular expressions.
func (r ingressRule) usesRegex() bool {
	return r.ingress.UseRegex || slices.ContainsFunc(r.Paths, func(p model.IngressPath) bool {
		return r.ingress.RequiresRegex(p.Path)
	})
}

// collectRules returns the Ingress rules for a host that is not an alias. A server-alias for this host has no effect,
// and gets a finding. A "www." redirect is dropped if any Ingress has its own rule for the host.
func (h *hostBuilder) collectRules(ingresses []*model.Ingress) []ingressRule {
	var rules []ingressRule
	namedDirectly := false
	for _, ing := range ingresses {
		for _, rule := range ing.Rules {
			if hostKey(rule.Host) == h.key {
				rules = append(rules, ingressRule{ingress: ing, IngressRule: rule})
				namedDirectly = namedDirectly || !rule.IsAlias
			}
		}
	}

	return slices.DeleteFunc(rules, func(rule ingressRule) bool {
		// An alias with RedirectTo is a "www." redirect. Without it, the rule comes from server-alias.
		if rule.IsAlias && rule.RedirectTo == "" {
			h.addFinding(rule.ingress.Name, model.HostTaken.Findingf(
				"the alias %s has no effect, because another Ingress has rules for this host", h.hostname))
			return true
		}
		return rule.IsAlias && namedDirectly
	})
}

// addPaths adds all paths of an Ingress rule, or its redirect to another host.
func (h *hostBuilder) addPaths(rule ingressRule, useRegex bool) {
	if rule.RedirectTo != "" {
		r := newRule(rule.ingress, model.IngressBackend{}, h.hostname)
		r.OriginalPath = "/"
		r.redirectToHost(rule.RedirectTo)
		h.add(r)
		return
	}

	for _, path := range rule.Paths {
		h.addPath(rule.ingress, path, useRegex)
	}
}

// addPath adds the rule for one path of an Ingress, or a finding that explains why the path gets no requests.
func (h *hostBuilder) addPath(ing *model.Ingress, path model.IngressPath, useRegex bool) {
	r := newRule(ing, path.Backend, h.hostname)
	path.Type = h.effectivePathType(ing, path, useRegex)
	problem := r.setPath(path, useRegex)

	if useRegex && !h.adjustRegexPath(r, path) {
		return
	}
	// In ingress-nginx, an Ingress with only a default backend replaces the path "/" of rules without a host. Remember the
	// replaced rule, because the default backend inherits its rank in rankPartitions.
	if isRootPrefix(path) && h.yieldsToCatchAll(ing) {
		h.displacedRootRule = cmp.Or(h.displacedRootRule, r)
		return
	}

	// Package regexp cannot compile this expression, so try the backtracking engine. Each host may use that engine for
	// only a few expressions.
	if useRegex && r.Regexp == nil {
		h.backtrackingRegexCount++
		withinLimit := h.backtrackingRegexCount <= pcre.MaxBacktrackingExpressions
		problem = r.setBacktrackingRegex(withinLimit)
	}

	if problem != "" {
		h.addFinding(ing.Name, model.ValueInvalid.Findingf("path %q of %s matches no request: %s",
			path.Path, h.describeHost(), problem))
		// If the rule has access control, keep it although its path is invalid. Otherwise its requests could reach a rule
		// without access control.
		if !useRegex && r.Path != "" && r.mayReject() {
			h.add(r)
		}
		return
	}

	r.exemptFromAuthAndRedirect()
	h.reportPathDifferences(r)

	// A newer Ingress cannot take a path from an older one, but it can protect that path within its namespace.
	existing := h.ruleWithMatch(r.Match)
	isNeighbor := existing != nil && existing.Source != r.Source && existing.Source.Namespace == r.Source.Namespace
	redirects := r.Policy.StaticResponse != nil && len(r.Policy.StaticResponse.Location) > 0
	if isNeighbor && !ing.TakenOver && r.IsProtected() && !redirects {
		existing.duplicates = append(existing.duplicates, r)
	}
	h.claimPath(r)
}

// claimPath adds the rule for a path. If another rule already has that path, it adds a finding instead.
func (h *hostBuilder) claimPath(r *ruleBuilder) {
	existing := h.add(r)
	if existing == nil {
		return
	}

	if existing.Source == r.Source {
		h.addFinding(r.ingress.Name, model.PathTaken.Findingf(
			"%s path %q of %s appears twice, and the first one counts; delete the other",
			r.Type, r.OriginalPath, h.describeHost()))
		return
	}

	finding := model.PathTaken.Sharedf("%s path %q of %s already belongs to the older %s; choose another host or path",
		r.Type, r.OriginalPath, h.describeHost(), existing.Source)
	if slices.Contains(existing.duplicates, r) {
		effect := "this Ingress only adds its checks to that rule"
		if existing.HasOtherPasswords(&r.Rule) {
			effect = "its requests get error 400, because the two passwords cannot be combined"
		}
		finding = model.PathTaken.Findingf("%s path %q of %s already belongs to the older %s, so %s; merge the two",
			r.Type, r.OriginalPath, h.describeHost(), existing.Source, effect)
	}
	h.addFinding(r.ingress.Name, finding.CausedBy(existing.Source.Kind, existing.Source.ObjectName))
}

// hasRulesForHost reports whether an Ingress has a rule for the host with this key. An Ingress without any rules counts
// as a rule without a host.
func hasRulesForHost(ing *model.Ingress, key string) bool {
	if len(ing.Rules) == 0 {
		return key == ""
	}
	return slices.ContainsFunc(ing.Rules, func(r model.IngressRule) bool { return hostKey(r.Host) == key })
}

// namesHostDirectly reports whether an Ingress has a rule for the host with this key, not counting aliases.
func namesHostDirectly(ing *model.Ingress, key string) bool {
	return slices.ContainsFunc(ing.Rules, func(r model.IngressRule) bool { return !r.IsAlias && hostKey(r.Host) == key })
}

// addResponseForUnmatchedPaths lets the redirect or snippet of the host's oldest Ingress answer the paths that match no
// rule, as ingress-nginx does. This is how an Ingress without paths can redirect a whole host.
func (h *hostBuilder) addResponseForUnmatchedPaths(rules []ingressRule) {
	if len(rules) == 0 || h.hostname == "" || h.defaultRule != nil {
		return
	}

	r := newRule(rules[0].ingress, model.IngressBackend{}, h.hostname)
	// Without a static response, the rule is needed only if a snippet may answer some requests.
	if r.Policy.StaticResponse == nil {
		if !r.Policy.Snippet.MayReject() {
			return
		}

		// Requests that the snippet does not answer get a 404.
		r.Backends = nil
		r.ErrorPool = nil
		r.editPolicy(func(p *model.RoutePolicy) {
			p.StaticResponse = &model.StaticResponse{Status: 404, AfterAccessControl: r.ingress.TakenOver}
			// Skip access control for a plain 404. Keep it if the class was taken over from ingress-nginx, or if the snippet can
			// forward requests with proxy_pass.
			if !r.ingress.TakenOver && len(p.Snippet.ProxyPasses) == 0 {
				p.Access = nil
			}
		})
	}

	r.OriginalPath = "/"
	h.add(r)
}

// addSlashRedirects redirects "/path" to "/path/" if only "/path/" has a rule, as nginx does. For the path types Exact
// and Prefix, that contradicts the Ingress API. So those types are redirected only in classes taken over from
// ingress-nginx.
func (h *hostBuilder) addSlashRedirects(rules []ingressRule) {
	for _, rule := range rules {
		for _, path := range rule.Paths {
			if path.Type == model.PathStringPrefix || rule.ingress.TakenOver {
				h.addSlashRedirect(rule.ingress, path.Path)
			}
		}
	}
}

func (h *hostBuilder) addSlashRedirect(ing *model.Ingress, originalPath string) {
	const keepTrailingSlash = true
	withSlash, err := table.NormalizeRulePath(originalPath, keepTrailingSlash)
	withoutSlash, hasSlash := strings.CutSuffix(withSlash, "/")
	if err != nil || !hasSlash || withoutSlash == "" {
		return
	}

	// Do not redirect if "/path" has a Prefix rule of its own. Prefixes are stored without their trailing slash, so only
	// OriginalPath tells "/path" from "/path/".
	other := h.ruleWithMatch(table.Match{Path: withoutSlash})
	if other != nil && !strings.HasSuffix(other.OriginalPath, "/") {
		return
	}

	r := newBareRule(ing)
	r.Type = model.PathExact
	r.Path = withoutSlash
	r.OriginalPath = originalPath
	r.isSlashRedirect = true
	r.redirectToPath(withSlash)
	h.add(r)
}
