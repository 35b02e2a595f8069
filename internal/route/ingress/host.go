package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/pcre"
)

// hostBuilder is a host of the table while it is compiled.
type hostBuilder struct {
	*hostReport
	key                string
	hasRules           bool // some rule is for it; otherwise it has only a certificate
	tls                *table.TLS
	otherNamespacesTLS *table.TLS
	ruleSet

	ownerNamespace    string // of the oldest Ingress with rules for it
	backtrackingCount int    // number of paths that RE2 lacks

	variant        bool                             // paths are read as in minato's own classes
	locationOwners map[nginxLocation]*model.Ingress // nil unless all Ingresses were taken over
	catchAll       *model.Ingress                   // see findCatchAll
	displacedRoot  *ruleBuilder                     // the first one for "/" whose place catchAll has taken
	// Of a part:
	classUsesRegex bool           // its class reads all paths as regular expressions
	sharedSecurity *model.HostTLS // that an older namespace has decided about; nil if there is none
}

func newHostBuilder(key string) *hostBuilder {
	return &hostBuilder{key: key, hostReport: &hostReport{hostname: patternForKey(key).Name}}
}

// addIngresses compiles a host from the Ingresses that name it, the oldest first. If two claim the same path, the older
// one gets it, and the other one has a problem. named returns the Ingresses of another host, for an alias.
func (h *hostBuilder) addIngresses(all []*model.Ingress, named func(key string) []*model.Ingress) {
	key := h.key
	all = enforceOwnership(h, all)
	claims := slices.DeleteFunc(slices.Clone(all), isCanary)
	if by := aliasOwner(key, claims); by != nil {
		h.addAlias(by, claims, named)
	} else {
		h.addRules(claims)
	}

	h.addCanaries(all)
	for _, i := range all {
		if slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return !r.Alias && hostKey(r.Host) == key }) {
			h.applyHostFailClosed(i)
		}
	}
	h.addSecurity(all)
}

// build returns the host for the table, and completes its report.
func (h *hostBuilder) build() *table.Host {
	// A host that has only a certificate leaves its requests to its wildcard, or to the rules without a host.
	out := &table.Host{
		HostPattern:        patternForKey(h.key),
		TLS:                h.tls,
		Security:           h.security,
		FallThrough:        !h.hasRules,
		ServerBlock:        h.serverBlock,
		OwnerNamespace:     h.ownerNamespace,
		OtherNamespacesTLS: h.otherNamespacesTLS,
	}
	if h.unmatched != nil {
		out.Unmatched = h.unmatched.build(h.hostname)
	}

	var ordered []*table.Rule
	for _, r := range h.allRules() {
		compiled := r.build(h.hostname)
		h.recordRule(compiled)
		if r.Passthrough {
			out.Passthrough = compiled
		} else {
			ordered = append(ordered, compiled)
		}
	}

	if h.serverBlock != nil {
		h.recordRule(h.serverBlock)
	}

	out.Rules = table.NewRules(ordered...)
	return out
}

// addRules adds the rules and the certificate of a host that is no alias.
func (h *hostBuilder) addRules(claims []*model.Ingress) {
	rules, regex := h.orderedRules(claims)
	for _, r := range rules {
		h.hasRules = true
		h.addPaths(r, regex)
	}

	h.reportShadowedPaths()
	h.reportAliasDifferences(rules)
	for _, i := range claims {
		h.addDefaultBackend(i, rules)
	}

	h.addPassthrough(claims)
	for _, i := range claims {
		h.addTLS(i)
	}

	h.addRootResponse(rules)
	h.addClassDefaultBackend(rules)
	h.addAppRoot(rules)
	if !regex {
		h.addSlashRedirects(rules)
	}
	h.addSnippets(rules)
}

// orderedRules returns the rules of the host in their order, and whether their paths are regular expressions.
func (h *hostBuilder) orderedRules(claims []*model.Ingress) (rules []ingressRule, regex bool) {
	rules = h.collectRules(claims)
	if h.key == "" {
		h.catchAll = findCatchAll(claims)
	}
	return rules, h.applyNginxOrder(rules, h.classUsesRegex || slices.ContainsFunc(rules, ingressRule.usesRegex))
}

func isCanary(i *model.Ingress) bool { return i.Canary != nil }

// ingressRule is a rule for a host, with the Ingress that has it.
type ingressRule struct {
	ingress *model.Ingress
	model.IngressRule
}

// usesRegex reports whether ingress-nginx reads the paths of the host as regular expressions because of this rule.
func (r ingressRule) usesRegex() bool {
	return r.ingress.UseRegex || slices.ContainsFunc(r.Paths, func(p model.IngressPath) bool {
		return requiresRegex(r.ingress, p.Path)
	})
}

// collectRules returns the rules for a host that is no alias. Redirects from "www." count only if no Ingress names the
// host itself.
func (h *hostBuilder) collectRules(claims []*model.Ingress) (all []ingressRule) {
	named := false
	for _, i := range claims {
		for _, r := range i.Rules {
			if hostKey(r.Host) == h.key {
				all = append(all, ingressRule{i, r})
				named = named || !r.Alias
			}
		}
	}

	return slices.DeleteFunc(all, func(r ingressRule) bool {
		if r.Alias && r.RedirectTo == "" {
			h.addFinding(r.ingress.Name, model.HostTaken.Findingf("the alias %s has no effect, because another Ingress has rules "+
				"for this host", h.hostname))
			return true
		}
		return r.Alias && named
	})
}

func (h *hostBuilder) addPaths(claimed ingressRule, regex bool) {
	i := claimed.ingress
	if claimed.RedirectTo != "" {
		r := newRule(i, model.IngressBackend{}, h.hostname)
		r.OriginalPath = "/"
		r.redirectToHost(claimed.RedirectTo)
		h.add(r)
		return
	}

	for _, p := range claimed.Paths {
		r := newRule(i, p.Backend, h.hostname)
		p.Type = h.effectivePathType(i, p, regex)
		problem := r.setPath(p, regex)
		if regex && !h.adjustRegexPath(r, p) {
			continue
		}
		if isRootPrefix(p) && h.yieldsToCatchAll(i) {
			h.displacedRoot = cmp.Or(h.displacedRoot, r)
			continue
		}
		if regex && r.Regexp == nil {
			h.backtrackingCount++
			problem = r.setBacktracking(h.backtrackingCount <= pcre.MaxBacktracking)
		}

		if problem != "" {
			h.addFinding(i.Name, model.ValueInvalid.Findingf("path %q of %s matches no request: %s", p.Path, h.describeHost(), problem))
			if !regex && r.Path != "" && (r.RestrictsAccess() || r.Policy.Snippet.MayReject()) {
				h.add(r) // or an open rule would get its requests
			}
			continue
		}

		r.applyExemptions()
		h.reportPathDifferences(r)
		h.claimPath(r)
	}
}

// claimPath adds the rule for a path, or reports who has that path.
func (h *hostBuilder) claimPath(r *ruleBuilder) {
	switch have := h.add(r); {
	case have == nil:
	case have.Source == r.Source:
		h.addFinding(r.ingress.Name, model.PathTaken.Findingf("%s path %q of %s appears twice, and the first one counts; delete the "+
			"other", r.Type,
			r.OriginalPath, h.describeHost()))
	default:
		h.addFinding(r.ingress.Name, model.PathTaken.Sharedf("%s path %q of %s already belongs to the older %s; choose another "+
			"host or path", r.Type, r.OriginalPath, h.describeHost(), have.Source).
			CausedBy(have.Source.Kind, have.Source.ObjectName))
	}
}

// hasRulesForHost reports whether the rules of an Ingress are for a host. An Ingress without rules counts for every host that
// no rule names.
func hasRulesForHost(i *model.Ingress, key string) bool {
	return (len(i.Rules) == 0 && key == "") ||
		slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return hostKey(r.Host) == key })
}

// addRootResponse gives paths without a rule the answer of the host's oldest Ingress, as ingress-nginx does. Ingresses rely on
// it that have no path at all and only redirect.
func (h *hostBuilder) addRootResponse(rules []ingressRule) {
	if len(rules) == 0 || h.hostname == "" || h.defaultRule != nil {
		return
	}

	r := newRule(rules[0].ingress, model.IngressBackend{}, h.hostname)
	if r.Policy.StaticResponse == nil {
		if !r.Policy.Snippet.MayReject() {
			return
		}
		r.Backends, r.ErrorPool = nil, nil
		r.editPolicy(func(p *model.RoutePolicy) {
			p.StaticResponse = &model.StaticResponse{Status: 404, AfterAccessControl: r.ingress.TakenOver}
			if !p.StaticResponse.AfterAccessControl && len(p.Snippet.ProxyPasses) == 0 { // their servers need its protection
				p.Access = nil
			}
		})
	}

	r.OriginalPath = "/"
	h.add(r)
}

// addSlashRedirects redirects "/path" to "/path/" where only the latter has a rule, as nginx does. The API wants it otherwise
// for the types Exact and Prefix, so there it is done only for Ingresses that were made for ingress-nginx.
func (h *hostBuilder) addSlashRedirects(rules []ingressRule) {
	for _, claimed := range rules {
		for _, p := range claimed.Paths {
			path, err := table.NormalizeRulePath(p.Path, true)
			without, slash := strings.CutSuffix(path, "/")
			if err != nil || !slash || without == "" || (p.Type != model.PathStringPrefix && !claimed.ingress.TakenOver) {
				continue
			}
			if other := h.ruleWithMatch(table.Match{Path: without}); other != nil && !strings.HasSuffix(other.OriginalPath, "/") {
				continue
			}
			r := newBareRule(claimed.ingress)
			r.Type, r.Path, r.OriginalPath, r.isSlashRedirect = model.PathExact, without, p.Path, true
			r.redirectToPath(path)
			h.add(r)
		}
	}
}
