package ingress

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// pathVariant selects how the paths of a host are interpreted.
//
// ingress-nginx interprets some paths differently from minato's own classes, and from what its users expect. Most
// importantly, it treats the type ImplementationSpecific as Prefix, so "/admin" does not protect "/admin.php". A host
// with such a path is compiled in both variants, and its requests get the stricter result.
type pathVariant int

const (
	variantNginx  pathVariant = iota // emulate ingress-nginx for the Ingresses that come from it
	variantNative                    // interpret all paths as in minato's own classes
)

// isFromNginx reports whether the class of an Ingress was taken over from ingress-nginx.
func isFromNginx(ing *model.Ingress) bool { return ing.TakenOver && !ing.FromOtherController }

// tryEmulateNginx reports whether a quirk of ingress-nginx applies to an Ingress. If so, the host must also be compiled
// a second time without quirks. To avoid that cost, call it only if the quirk changes the result.
func (h *hostBuilder) tryEmulateNginx(ing *model.Ingress) bool {
	if !isFromNginx(ing) || h.variant == variantNative {
		return false
	}
	h.needsNativeVariant = true
	return true
}

func (h *hostBuilder) effectivePathType(ing *model.Ingress, path model.IngressPath, useRegex bool) model.PathType {
	if path.Type == model.PathStringPrefix && path.Path != "/" && !useRegex && h.tryEmulateNginx(ing) {
		return model.PathPrefix
	}
	return path.Type
}

// nginxLocation identifies a location block of ingress-nginx. If several paths map to the same one, ingress-nginx keeps
// only the oldest.
type nginxLocation struct {
	path  string
	exact bool
}

var rootLocation = nginxLocation{path: "/"}

func nginxLocationOf(path model.IngressPath) nginxLocation {
	return nginxLocation{path: path.Path, exact: path.Type == model.PathExact}
}

// mayUseLocation reports whether a location belongs to ing, or to no Ingress.
func (h *hostBuilder) mayUseLocation(ing *model.Ingress, loc nginxLocation) bool {
	owner := h.locationOwners[loc]
	return owner == nil || owner == ing
}

// applyNginxOrder sorts the rules that come from ingress-nginx as that controller would. If all rules come from
// ingress-nginx, it also records which Ingress owns each location.
//
// It returns whether the host's paths are regular expressions. nativeRegex says whether they would be in minato's own
// classes. ingress-nginx may decide differently, because it ignores use-regex on an Ingress that owns no location.
func (h *hostBuilder) applyNginxOrder(rules []ingressRule, nativeRegex bool) (useRegex bool) {
	h.sortNginxRules(rules)

	isOther := func(r ingressRule) bool { return !isFromNginx(r.ingress) }
	if len(rules) == 0 || slices.ContainsFunc(rules, isOther) {
		return nativeRegex
	}

	h.assignLocations(rules)
	nginxRegex := h.anyLocationRequiresRegex()
	if nginxRegex != nativeRegex && !h.classUsesRegex && h.tryEmulateNginx(rules[0].ingress) {
		return nginxRegex
	}
	return nativeRegex
}

// sortNginxRules sorts the rules from ingress-nginx by compareNginxAge, in place. Other rules keep their positions.
func (h *hostBuilder) sortNginxRules(rules []ingressRule) {
	byAge := func(a, b ingressRule) int { return compareNginxAge(a.ingress, b.ingress) }
	nginxRules := slices.DeleteFunc(slices.Clone(rules), func(r ingressRule) bool { return !isFromNginx(r.ingress) })
	if slices.IsSortedFunc(nginxRules, byAge) || !h.tryEmulateNginx(nginxRules[0].ingress) {
		return
	}

	// Put the sorted rules back into the positions that the ingress-nginx rules had.
	slices.SortStableFunc(nginxRules, byAge)
	for i, rule := range rules {
		if isFromNginx(rule.ingress) {
			rules[i] = nginxRules[0]
			nginxRules = nginxRules[1:]
		}
	}
}

// assignLocations records the owner of each nginx location: the Ingress of the first rule with that path.
func (h *hostBuilder) assignLocations(rules []ingressRule) {
	h.locationOwners = map[nginxLocation]*model.Ingress{}
	if h.key != "" {
		h.locationOwners[rootLocation] = rules[0].ingress // the oldest Ingress owns "/" by default
	}

	// Go backwards, so that an earlier rule overwrites a later one.
	for _, rule := range slices.Backward(rules) {
		for _, path := range rule.Paths {
			h.locationOwners[nginxLocationOf(path)] = rule.ingress
		}
	}
}

// anyLocationRequiresRegex reports whether the Ingress that owns any nginx location asks for regular expressions. The
// location "/" does not count if an Ingress with only a default backend replaces it.
func (h *hostBuilder) anyLocationRequiresRegex() bool {
	for loc, owner := range h.locationOwners {
		replaced := h.catchAllIngress != nil && loc == rootLocation
		if !replaced && owner.RequiresRegex(loc.path) {
			return true
		}
	}
	return false
}

// compareNginxAge orders Ingresses as ingress-nginx does: oldest first, and in reverse alphabetical order if they were
// created in the same second.
func compareNginxAge(a, b *model.Ingress) int {
	if age := a.Created.Compare(b.Created); age != 0 {
		return age
	}
	return strings.Compare(b.Name.String(), a.Name.String())
}

// findCatchAll returns the Ingress whose default backend ingress-nginx uses for all hosts: the oldest one that has a
// default backend and no rules. It returns nil if there is none.
func findCatchAll(ingresses []*model.Ingress) *model.Ingress {
	var oldest *model.Ingress
	for _, ing := range ingresses {
		isCatchAll := isFromNginx(ing) && len(ing.Rules) == 0 && ing.DefaultBackend != nil && !isCanary(ing)
		if isCatchAll && (oldest == nil || compareNginxAge(ing, oldest) < 0) {
			oldest = ing
		}
	}
	return oldest
}

func isRootPrefix(path model.IngressPath) bool {
	return path.Path == "/" && path.Type != model.PathExact
}

// yieldsToCatchAll reports whether ing loses its path "/" or its default backend to h.catchAllIngress, and adds a
// finding if so. In ingress-nginx, an Ingress with only a default backend wins even against older Ingresses.
func (h *hostBuilder) yieldsToCatchAll(ing *model.Ingress) bool {
	if h.catchAllIngress == nil || h.catchAllIngress == ing || !h.tryEmulateNginx(ing) {
		return false
	}
	h.addFinding(ing.Name, model.PathTaken.Sharedf("as in ingress-nginx, the default backend of Ingress %s gets the "+
		"other paths of %s; delete one of the two", h.catchAllIngress.Name, h.describeHost()))
	return true
}

// adjustRegexPath emulates two quirks of ingress-nginx. Both apply if the host uses regular expressions, and some rule
// has this path with the type Exact. First, an Exact path "/" never matches. Second, a Prefix rule for "/path" matches
// "/path/" instead. adjustRegexPath returns false if the rule gets no requests.
func (h *hostBuilder) adjustRegexPath(r *ruleBuilder, path model.IngressPath) bool {
	if h.locationOwners[nginxLocation{path: path.Path, exact: true}] == nil {
		return true
	}

	exact := path.Type == model.PathExact
	if exact && path.Path == "/" && h.tryEmulateNginx(r.ingress) {
		h.addFinding(r.ingress.Name, model.PathTaken.Sharedf(`as in ingress-nginx, the exact path "/" of %s gets no `+
			"requests beside regular expressions; give it the type Prefix", h.describeHost()))
		return false
	}

	needsSlash := !exact && !strings.HasSuffix(path.Path, "/") && !r.ingress.RequiresRegex(path.Path)
	if needsSlash && h.tryEmulateNginx(r.ingress) {
		r.setRegexPath(path.Path + "/")
	}
	return true
}

// attachNativeVariant stores native, the host compiled without ingress-nginx's quirks, in host.NativeVariant. That is
// needed only if a rule of native may reject requests. It adds a finding for each path that is then better protected
// than in ingress-nginx.
func (r *hostReport) attachNativeVariant(host, native *table.Host) {
	r.reportServerBlockConflict(host.ServerBlock, native.ServerBlock)
	r.mergePassthrough(host, native)

	for _, rule := range native.Rules.All() {
		if mayRejectRequests(rule) {
			host.NativeVariant = native
			r.reportWiderProtection(host, native, rule)
		}
	}
}

// reportServerBlockConflict adds a finding if ingress-nginx and minato would choose the server-snippets of different
// Ingresses for a host. Both snippets then apply. main and native are the two chosen server blocks, and may be nil.
func (r *hostReport) reportServerBlockConflict(main, native *table.Rule) {
	if main == nil || native == nil || main.Source == native.Source {
		return
	}
	if reflect.DeepEqual(native.Policy.Snippet, main.Policy.Snippet) {
		return
	}
	r.addFinding(native.Source.ObjectName, model.SettingIgnored.Findingf("unlike in ingress-nginx, its server-snippet "+
		"keeps requests for %s out beside that of %s, which has the same age; merge the two",
		r.describeHost(), main.Source))
}

// reportWiderProtection adds a finding if the access control of rule covers more paths than it would in ingress-nginx.
// host is compiled with the quirks of ingress-nginx, and native without them. rule belongs to native.
func (r *hostReport) reportWiderProtection(host, native *table.Host, rule *table.Rule) {
	// Test two examples: the path itself, and a longer name such as "/adminx" for "/admin".
	prefix := cmp.Or(rule.Path, "/")
	for _, example := range []string{prefix, prefix + "x"} {
		nginxRule := host.Rules.FirstMatch(example, table.DefaultVariables)
		nativeRule := native.Rules.FirstMatch(example, table.DefaultVariables)
		// The example shows a difference only if it matches rule without the quirks, and another location with them.
		if nativeRule != rule || nginxRule == nil || nginxRule.SameLocation(rule) {
			continue
		}

		if !nginxRule.AtLeastAsStrict(rule) || rule.Policy.Snippet.MayReject() {
			r.addFinding(rule.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of "+
				"path %q of %s also counts for %s; to end that, write each path once, with the type Prefix",
				cmp.Or(rule.OriginalPath, "/"), r.describeHost(), example))
			return
		}
	}
}

// mayRejectRequests reports whether access control or a snippet may keep requests from the rule's backends.
func mayRejectRequests(r *table.Rule) bool {
	return r.RestrictsAccess() || r.Policy.Snippet.DependsOnRequest() || r.ServerBlock != nil
}

// mergePassthrough picks the stricter ssl-passthrough rule of host and native, and stores it in host. host is compiled
// with the quirks of ingress-nginx, and native without them. If neither rule is stricter, passthrough fails closed. The
// choice cannot be left to request time, because a passthrough connection has no path to look up.
func (r *hostReport) mergePassthrough(host, native *table.Host) {
	mainRule, nativeRule := host.Passthrough, native.Passthrough
	if mainRule == nil {
		return
	}

	// A passthrough rule includes only the access control of its own Service. So two rules for different Services can be
	// compared only if no rule of the host restricts access.
	canCompare := nativeRule == nil ||
		mainRule.FirstPool().Service == nativeRule.FirstPool().Service ||
		!slices.ContainsFunc(slices.Concat(host.Rules.All(), native.Rules.All()), mayRejectRequests)
	switch {
	case canCompare && nativeRule != nil && mainRule.AtLeastAsStrict(nativeRule):
		return
	case canCompare && (nativeRule == nil || nativeRule.AtLeastAsStrict(mainRule)):
		host.Passthrough = nativeRule // if this is nil, the proxy terminates TLS
	default:
		closed := *mainRule
		closed.FailClosedReason = "TLS connections are closed, because " + nativeRule.Source.String() +
			" has another rule for /"
		host.Passthrough = &closed
	}

	r.addFinding(mainRule.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of "+
		"other Ingresses counts for ssl-passthrough of %s; keep one Ingress for this host", r.describeHost()))
}
