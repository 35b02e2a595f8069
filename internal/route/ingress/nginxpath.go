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

func ofNginx(i *model.Ingress) bool { return i.TakenOver && !i.FromOtherController }

// asNginx reports whether a difference of ingress-nginx counts for an Ingress, and records that.
func (h *host) asNginx(i *model.Ingress) bool {
	counts := ofNginx(i) && !h.ownReading
	h.twoReadings = h.twoReadings || counts
	return counts
}

// typeOf returns the type by which a path of an Ingress is matched.
func (h *host) typeOf(i *model.Ingress, p model.IngressPath, regex bool) model.PathType {
	if p.Type == model.PathStringPrefix && p.Path != "/" && !regex && h.asNginx(i) {
		return model.PathPrefix
	}
	return p.Type
}

// location is equal for the paths of which ingress-nginx keeps only the oldest.
type location struct {
	path  string
	exact bool
}

func locationOf(p model.IngressPath) location { return location{p.Path, p.Type == model.PathExact} }

// keeps reports whether ingress-nginx gives a location to no other Ingress.
func (h *host) keeps(i *model.Ingress, l location) bool { return cmp.Or(h.locations[l], i) == i }

// arrangeAsNginx sorts the rules that were taken over among themselves. If the host has no others, it finds their
// locations. It returns whether the paths are regular expressions, for which only the Ingresses with a location count.
func (h *host) arrangeAsNginx(rules []claimedRule, ownRegex bool) (regex bool) {
	byAge := func(a, b claimedRule) int { return byNginxAge(a.ingress, b.ingress) }
	taken := slices.DeleteFunc(slices.Clone(rules), func(r claimedRule) bool { return !ofNginx(r.ingress) })
	onlyTaken := len(taken) > 0 && len(taken) == len(rules)
	if !slices.IsSortedFunc(taken, byAge) && h.asNginx(taken[0].ingress) {
		slices.SortStableFunc(taken, byAge)
		for n, r := range rules {
			if ofNginx(r.ingress) {
				rules[n], taken = taken[0], taken[1:]
			}
		}
	}

	if !onlyTaken {
		return ownRegex
	}

	h.locations = map[location]*model.Ingress{}
	if h.key != "" {
		h.locations[location{path: "/"}] = rules[0].ingress // unless a rule takes it
	}

	for _, r := range slices.Backward(rules) {
		for _, p := range r.Paths {
			h.locations[locationOf(p)] = r.ingress
		}
	}

	for l, i := range h.locations {
		regex = regex || (asksForRegex(i, l.path) && (h.catchAll == nil || l != location{path: "/"}))
	}

	if regex != ownRegex && !h.classRegex && h.asNginx(rules[0].ingress) {
		return regex
	}
	return ownRegex
}

// byNginxAge puts the last name of the alphabet first among Ingresses of the same second.
func byNginxAge(a, b *model.Ingress) int {
	if age := a.Created.Compare(b.Created); age != 0 {
		return age
	}
	return strings.Compare(b.Name.String(), a.Name.String())
}

func asksForRegex(i *model.Ingress, path string) bool {
	return i.UseRegex || rewrites(i.Policy().Rewrite, path)
}

// catchAllOf returns the Ingress without rules whose default backend ingress-nginx uses; nil if there is none.
func catchAllOf(all []*model.Ingress) (oldest *model.Ingress) {
	for _, i := range all {
		if ofNginx(i) && len(i.Rules) == 0 && i.DefaultBackend != nil && i.Canary == nil &&
			(oldest == nil || byNginxAge(i, oldest) < 0) {
			oldest = i
		}
	}
	return oldest
}

func isRoot(p model.IngressPath) bool { return p.Path == "/" && p.Type != model.PathExact }

// yieldsToCatchAll reports whether an Ingress loses the path "/" without a host, whatever its age is.
func (h *host) yieldsToCatchAll(i *model.Ingress) bool {
	if h.catchAll == nil || h.catchAll == i || !h.asNginx(i) {
		return false
	}
	h.note(i.Name, model.PathTaken.Sharedf("as in ingress-nginx, the default backend of Ingress %s gets the other paths "+
		"of %s; delete one of the two", h.catchAll.Name, h.title()))
	return true
}

// fitExpression changes the rule for a path that has become a regular expression, as ingress-nginx does with Exact and
// Prefix for the same path. It returns false if the rule gets no requests.
func (h *host) fitExpression(r *rule, p model.IngressPath) bool {
	exact := p.Type == model.PathExact
	switch {
	case h.locations[location{p.Path, true}] == nil:
	case exact && p.Path == "/" && h.asNginx(r.of):
		h.note(r.of.Name, model.PathTaken.Sharedf(`as in ingress-nginx, the exact path "/" of %s gets no requests beside `+
			"regular expressions; give it the type Prefix", h.title()))
		return false
	case !exact && !strings.HasSuffix(p.Path, "/") && !asksForRegex(r.of, p.Path) && h.asNginx(r.of):
		r.setExpression(p.Path + "/")
	}
	return true
}

// addOwnReading gives a host its second reading if that keeps any requests out, and reports the paths that then differ
// from ingress-nginx.
func (r *report) addOwnReading(h, own *table.Host) {
	a, b := own.ServerBlock, h.ServerBlock
	if a != nil && b != nil && a.Source != b.Source &&
		!reflect.DeepEqual(a.Policy.Snippet, b.Policy.Snippet) {
		r.note(a.Source.ObjectName, model.SettingIgnored.Findingf("unlike in ingress-nginx, its server-snippet keeps "+
			"requests for %s out beside that of %s, which has the same age; merge the two", r.title(), b.Source))
	}

	r.protectPassthrough(h, own)
	for _, rule := range own.Rules.All() {
		if !mayRefuse(rule) {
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
			r.note(rule.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of path %q of "+
				"%s also counts for %s; to end that, write each path once, with the type Prefix", cmp.Or(rule.OriginalPath, "/"),
				r.title(), examples[slices.IndexFunc(examples, takes)]))
		}
	}
}

func mayRefuse(r *table.Rule) bool {
	return r.RestrictsAccess() || r.Policy.Snippet.DependsOnRequest() || r.ServerBlock != nil
}

// protectPassthrough decides about ssl-passthrough once, because its connections have no requests to compare.
func (r *report) protectPassthrough(h, own *table.Host) {
	a, b := h.Passthrough, own.Passthrough
	if a == nil {
		return
	}

	// Each rule has only the protection of its own Service. So with two Services, the readings cannot be compared.
	alike := b == nil || a.FirstPool().Service == b.FirstPool().Service ||
		!slices.ContainsFunc(slices.Concat(h.Rules.All(), own.Rules.All()), mayRefuse)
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

	r.note(a.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of other Ingresses "+
		"counts for ssl-passthrough of %s; keep one Ingress for this host", r.title()))
}
