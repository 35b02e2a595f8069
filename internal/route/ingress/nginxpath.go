package ingress

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// ingress-nginx reads some paths otherwise than minato's own classes, and than its users expect. Above all, it takes
// the type ImplementationSpecific for Prefix, so "/admin" does not protect "/admin.php". A host with such a path is
// compiled in both ways, and its requests get the stricter result.

func isFromNginx(i *model.Ingress) bool { return i.TakenOver && !i.FromOtherController }

// emulateNginx reports whether a difference of ingress-nginx counts for an Ingress, and records that.
func (h *hostBuilder) emulateNginx(i *model.Ingress) bool {
	counts := isFromNginx(i) && !h.variant
	h.needsNativeVariant = h.needsNativeVariant || counts
	return counts
}

// effectivePathType returns the type by which a path of an Ingress is matched.
func (h *hostBuilder) effectivePathType(i *model.Ingress, p model.IngressPath, regex bool) model.PathType {
	if p.Type == model.PathStringPrefix && p.Path != "/" && !regex && h.emulateNginx(i) {
		return model.PathPrefix
	}
	return p.Type
}

// nginxLocation is equal for the paths of which ingress-nginx keeps only the oldest.
type nginxLocation struct {
	path  string
	exact bool
}

func nginxLocationOf(p model.IngressPath) nginxLocation {
	return nginxLocation{p.Path, p.Type == model.PathExact}
}

// mayUseLocation reports whether ingress-nginx gives a location to no other Ingress.
func (h *hostBuilder) mayUseLocation(i *model.Ingress, l nginxLocation) bool {
	return cmp.Or(h.locationOwners[l], i) == i
}

// applyNginxOrder sorts the rules that were taken over among themselves. If the host has no others, it finds their
// locations. It returns whether the paths are regular expressions, for which only the Ingresses with a location count.
func (h *hostBuilder) applyNginxOrder(rules []ingressRule, ownRegex bool) (regex bool) {
	byAge := func(a, b ingressRule) int { return compareNginxAge(a.ingress, b.ingress) }
	taken := slices.DeleteFunc(slices.Clone(rules), func(r ingressRule) bool { return !isFromNginx(r.ingress) })
	onlyTaken := len(taken) > 0 && len(taken) == len(rules)
	if !slices.IsSortedFunc(taken, byAge) && h.emulateNginx(taken[0].ingress) {
		slices.SortStableFunc(taken, byAge)
		for n, r := range rules {
			if isFromNginx(r.ingress) {
				rules[n], taken = taken[0], taken[1:]
			}
		}
	}

	if !onlyTaken {
		return ownRegex
	}

	h.locationOwners = map[nginxLocation]*model.Ingress{}
	if h.key != "" {
		h.locationOwners[nginxLocation{path: "/"}] = rules[0].ingress // unless a rule takes it
	}

	for _, r := range slices.Backward(rules) {
		for _, p := range r.Paths {
			h.locationOwners[nginxLocationOf(p)] = r.ingress
		}
	}

	for l, i := range h.locationOwners {
		regex = regex || (requiresRegex(i, l.path) && (h.catchAll == nil || l != nginxLocation{path: "/"}))
	}

	if regex != ownRegex && !h.classUsesRegex && h.emulateNginx(rules[0].ingress) {
		return regex
	}
	return ownRegex
}

// compareNginxAge puts the last name of the alphabet first among Ingresses of the same second.
func compareNginxAge(a, b *model.Ingress) int {
	if age := a.Created.Compare(b.Created); age != 0 {
		return age
	}
	return strings.Compare(b.Name.String(), a.Name.String())
}

func requiresRegex(i *model.Ingress, path string) bool {
	return i.UseRegex || rewritesPath(i.Policy().Rewrite, path)
}

// findCatchAll returns the Ingress without rules whose default backend ingress-nginx uses; nil if there is none.
func findCatchAll(all []*model.Ingress) (oldest *model.Ingress) {
	for _, i := range all {
		if isFromNginx(i) && len(i.Rules) == 0 && i.DefaultBackend != nil && i.Canary == nil &&
			(oldest == nil || compareNginxAge(i, oldest) < 0) {
			oldest = i
		}
	}
	return oldest
}

func isRootPrefix(p model.IngressPath) bool { return p.Path == "/" && p.Type != model.PathExact }

// yieldsToCatchAll reports whether an Ingress loses the path "/" without a host, whatever its age is.
func (h *hostBuilder) yieldsToCatchAll(i *model.Ingress) bool {
	if h.catchAll == nil || h.catchAll == i || !h.emulateNginx(i) {
		return false
	}
	h.addFinding(i.Name, model.PathTaken.Sharedf("as in ingress-nginx, the default backend of Ingress %s gets the other paths "+
		"of %s; delete one of the two", h.catchAll.Name, h.describeHost()))
	return true
}

// adjustRegexPath changes the rule for a path that has become a regular expression, as ingress-nginx does with Exact and
// Prefix for the same path. It returns false if the rule gets no requests.
func (h *hostBuilder) adjustRegexPath(r *ruleBuilder, p model.IngressPath) bool {
	exact := p.Type == model.PathExact
	switch {
	case h.locationOwners[nginxLocation{p.Path, true}] == nil:
	case exact && p.Path == "/" && h.emulateNginx(r.ingress):
		h.addFinding(r.ingress.Name, model.PathTaken.Sharedf(`as in ingress-nginx, the exact path "/" of %s gets no requests beside `+
			"regular expressions; give it the type Prefix", h.describeHost()))
		return false
	case !exact && !strings.HasSuffix(p.Path, "/") && !requiresRegex(r.ingress, p.Path) && h.emulateNginx(r.ingress):
		r.setRegexPath(p.Path + "/")
	}
	return true
}

// attachNativeVariant gives a host its second reading if that keeps any requests out, and reports the paths that then differ
// from ingress-nginx.
func (r *hostReport) attachNativeVariant(h, own *table.Host) {
	a, b := own.ServerBlock, h.ServerBlock
	if a != nil && b != nil && a.Source != b.Source &&
		!reflect.DeepEqual(a.Policy.Snippet, b.Policy.Snippet) {
		r.addFinding(a.Source.ObjectName, model.SettingIgnored.Findingf("unlike in ingress-nginx, its server-snippet keeps "+
			"requests for %s out beside that of %s, which has the same age; merge the two", r.describeHost(), b.Source))
	}

	r.mergePassthrough(h, own)
	for _, rule := range own.Rules.All() {
		if !mayRejectRequests(rule) {
			continue
		}

		h.NativeVariant = own
		takes := func(path string) bool {
			other := h.Rules.FirstMatch(path, table.DefaultVariables)
			return own.Rules.FirstMatch(path, table.DefaultVariables) == rule && other != nil && !other.SameLocation(rule) &&
				(!other.AtLeastAsStrict(rule) || rule.Policy.Snippet.MayReject())
		}

		start := cmp.Or(rule.Path, "/")
		if examples := []string{start, start + "x"}; slices.ContainsFunc(examples, takes) {
			r.addFinding(rule.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of path %q of "+
				"%s also counts for %s; to end that, write each path once, with the type Prefix", cmp.Or(rule.OriginalPath, "/"),
				r.describeHost(), examples[slices.IndexFunc(examples, takes)]))
		}
	}
}

func mayRejectRequests(r *table.Rule) bool {
	return r.RestrictsAccess() || r.Policy.Snippet.DependsOnRequest() || r.ServerBlock != nil
}

// mergePassthrough decides about ssl-passthrough once, because its connections have no requests to compare.
func (r *hostReport) mergePassthrough(h, own *table.Host) {
	a, b := h.Passthrough, own.Passthrough
	if a == nil {
		return
	}

	// Each rule has only the protection of its own Service. So with two Services, the readings cannot be compared.
	alike := b == nil || a.FirstPool().Service == b.FirstPool().Service ||
		!slices.ContainsFunc(slices.Concat(h.Rules.All(), own.Rules.All()), mayRejectRequests)
	switch {
	case alike && b != nil && a.AtLeastAsStrict(b):
		return
	case alike && (b == nil || b.AtLeastAsStrict(a)):
		h.Passthrough = b
	default:
		closed := *a
		closed.FailClosedReason = "TLS connections are closed, because " + b.Source.String() + " has another rule for /"
		h.Passthrough = &closed
	}

	r.addFinding(a.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of other Ingresses "+
		"counts for ssl-passthrough of %s; keep one Ingress for this host", r.describeHost()))
}
