package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/pcre"
)

// host is a host of the table while it is compiled.
type host struct {
	*report
	key       string
	ruled     bool // some rule is for it; otherwise it has only a certificate
	tls       *table.TLS
	othersTLS *table.TLS
	ruleSet

	namespace    string // of the oldest Ingress with rules for it
	backtracking int    // number of paths that RE2 lacks

	ownReading bool                        // paths are read as in minato's own classes
	locations  map[location]*model.Ingress // nil unless all Ingresses were taken over
	catchAll   *model.Ingress              // see catchAllOf
	yielded    *rule                       // the first one for "/" whose place catchAll has taken
	// Of a part:
	classRegex bool           // its class reads all paths as regular expressions
	handshake  *model.HostTLS // that an older namespace has decided about; nil if there is none
}

func newHost(key string) *host { return &host{key: key, report: &report{name: patternOf(key).Name}} }

// compile compiles a host from the Ingresses that name it, the oldest first. If two claim the same path, the older
// one gets it, and the other one has a problem. named returns the Ingresses of another host, for an alias.
func (h *host) compile(all []*model.Ingress, named func(key string) []*model.Ingress) {
	key := h.key
	all = keepOwner(h, all)
	claims := slices.DeleteFunc(slices.Clone(all), isCanary)
	if by := aliasOf(key, claims); by != nil {
		h.addAlias(by, claims, named)
	} else {
		h.addRules(claims)
	}

	h.addCanaries(all)
	for _, i := range all {
		if slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return !r.Alias && hostKey(r.Host) == key }) {
			h.closeHost(i)
		}
	}
	h.addSecurity(all)
}

// finish returns the host for the table, and completes its report.
func (h *host) finish() *table.Host {
	// A host that has only a certificate leaves its requests to its wildcard, or to the rules without a host.
	out := &table.Host{
		HostPattern:        patternOf(h.key),
		TLS:                h.tls,
		Security:           h.security,
		FallThrough:        !h.ruled,
		ServerBlock:        h.server,
		OwnerNamespace:     h.namespace,
		OtherNamespacesTLS: h.othersTLS,
	}
	if h.unmatched != nil {
		out.Unmatched = h.unmatched.finish(h.name)
	}

	var ordered []*table.Rule
	for _, r := range h.all() {
		compiled := r.finish(h.name)
		h.addRule(compiled)
		if r.Passthrough {
			out.Passthrough = compiled
		} else {
			ordered = append(ordered, compiled)
		}
	}

	if h.server != nil {
		h.addRule(h.server)
	}

	out.Rules = table.NewRules(ordered...)
	return out
}

// addRules adds the rules and the certificate of a host that is no alias.
func (h *host) addRules(claims []*model.Ingress) {
	rules, regex := h.arrange(claims)
	for _, r := range rules {
		h.ruled = true
		h.addPaths(r, regex)
	}

	h.warnOfHidden()
	h.reportAliases(rules)
	for _, i := range claims {
		h.addDefault(i, rules)
	}

	h.addPassthrough(claims)
	for _, i := range claims {
		h.addTLS(i)
	}

	h.addRoot(rules)
	h.addClassDefault(rules)
	h.addAppRoot(rules)
	if !regex {
		h.addSlashes(rules)
	}
	h.addSnippets(rules)
}

// arrange returns the rules of the host in their order, and whether their paths are regular expressions.
func (h *host) arrange(claims []*model.Ingress) (rules []claimedRule, regex bool) {
	rules = h.claimedRules(claims)
	if h.key == "" {
		h.catchAll = catchAllOf(claims)
	}
	return rules, h.arrangeAsNginx(rules, h.classRegex || slices.ContainsFunc(rules, claimedRule.regex))
}

func isCanary(i *model.Ingress) bool { return i.Canary != nil }

// claimedRule is a rule for a host, with the Ingress that has it.
type claimedRule struct {
	ingress *model.Ingress
	model.IngressRule
}

// regex reports whether ingress-nginx reads the paths of the host as regular expressions because of this rule.
func (r claimedRule) regex() bool {
	return r.ingress.UseRegex || slices.ContainsFunc(r.Paths, func(p model.IngressPath) bool {
		return asksForRegex(r.ingress, p.Path)
	})
}

// claimedRules returns the rules for a host that is no alias. Redirects from "www." count only if no Ingress names the
// host itself.
func (h *host) claimedRules(claims []*model.Ingress) (all []claimedRule) {
	named := false
	for _, i := range claims {
		for _, r := range i.Rules {
			if hostKey(r.Host) == h.key {
				all = append(all, claimedRule{i, r})
				named = named || !r.Alias
			}
		}
	}

	return slices.DeleteFunc(all, func(r claimedRule) bool {
		if r.Alias && r.RedirectTo == "" {
			h.note(r.ingress.Name, model.HostTaken.Findingf("the alias %s has no effect, because another Ingress has rules "+
				"for this host", h.name))
			return true
		}
		return r.Alias && named
	})
}

func (h *host) addPaths(claimed claimedRule, regex bool) {
	i := claimed.ingress
	if claimed.RedirectTo != "" {
		r := newRule(i, model.IngressBackend{}, h.name)
		r.OriginalPath = "/"
		r.redirectToHost(claimed.RedirectTo)
		h.add(r)
		return
	}

	for _, p := range claimed.Paths {
		r := newRule(i, p.Backend, h.name)
		p.Type = h.typeOf(i, p, regex)
		problem := r.setPath(p, regex)
		if regex && !h.fitExpression(r, p) {
			continue
		}
		if isRoot(p) && h.yieldsToCatchAll(i) {
			h.yielded = cmp.Or(h.yielded, r)
			continue
		}
		if regex && r.Regexp == nil {
			h.backtracking++
			problem = r.setBacktracking(h.backtracking <= pcre.MaxBacktracking)
		}

		if problem != "" {
			h.note(i.Name, model.ValueInvalid.Findingf("path %q of %s matches no request: %s", p.Path, h.title(), problem))
			if !regex && r.Path != "" && (r.RestrictsAccess() || r.Policy.Snippet.MayReject()) {
				h.add(r) // or an open rule would get its requests
			}
			continue
		}

		r.exempt()
		h.reportPath(r)
		h.claim(r)
	}
}

// claim adds the rule for a path, or reports who has that path.
func (h *host) claim(r *rule) {
	switch have := h.add(r); {
	case have == nil:
	case have.Source == r.Source:
		h.note(r.of.Name, model.PathTaken.Findingf("%s path %q of %s appears twice, and the first one counts; delete the "+
			"other", r.Type,
			r.OriginalPath, h.title()))
	default:
		h.note(r.of.Name, model.PathTaken.Sharedf("%s path %q of %s already belongs to the older %s; choose another "+
			"host or path", r.Type, r.OriginalPath, h.title(), have.Source).
			CausedBy(have.Source.Kind, have.Source.ObjectName))
	}
}

// hasRules reports whether the rules of an Ingress are for a host. An Ingress without rules counts for every host that
// no rule names.
func hasRules(i *model.Ingress, key string) bool {
	return (len(i.Rules) == 0 && key == "") ||
		slices.ContainsFunc(i.Rules, func(r model.IngressRule) bool { return hostKey(r.Host) == key })
}

// addRoot gives paths without a rule the answer of the host's oldest Ingress, as ingress-nginx does. Ingresses rely on
// it that have no path at all and only redirect.
func (h *host) addRoot(rules []claimedRule) {
	if len(rules) == 0 || h.name == "" || h.byDefault != nil {
		return
	}

	r := newRule(rules[0].ingress, model.IngressBackend{}, h.name)
	if r.Policy.StaticResponse == nil {
		if !r.Policy.Snippet.MayReject() {
			return
		}
		r.Backends, r.ErrorPool = nil, nil
		r.changePolicy(func(p *model.RoutePolicy) {
			p.StaticResponse = &model.StaticResponse{Status: 404, AfterAccessControl: r.of.TakenOver}
			if !p.StaticResponse.AfterAccessControl && len(p.Snippet.ProxyPasses) == 0 { // their servers need its protection
				p.Access = nil
			}
		})
	}

	r.OriginalPath = "/"
	h.add(r)
}

// addSlashes redirects "/path" to "/path/" where only the latter has a rule, as nginx does. The API wants it otherwise
// for the types Exact and Prefix, so there it is done only for Ingresses that were made for ingress-nginx.
func (h *host) addSlashes(rules []claimedRule) {
	for _, claimed := range rules {
		for _, p := range claimed.Paths {
			path, err := table.NormalizeRulePath(p.Path, true)
			without, slash := strings.CutSuffix(path, "/")
			if err != nil || !slash || without == "" || (p.Type != model.PathStringPrefix && !claimed.ingress.TakenOver) {
				continue
			}
			if other := h.same(table.Match{Path: without}); other != nil && !strings.HasSuffix(other.OriginalPath, "/") {
				continue
			}
			r := bareRule(claimed.ingress)
			r.Type, r.Path, r.OriginalPath, r.convenience = model.PathExact, without, p.Path, true
			r.redirectToPath(path)
			h.add(r)
		}
	}
}
