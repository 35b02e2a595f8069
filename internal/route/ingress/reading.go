package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// ingress-nginx reads some paths otherwise than minato's own classes, and than its users expect. Above all, it takes
// the type ImplementationSpecific for Prefix, so "/admin" does not protect "/admin.php". A host with such a path is
// compiled in both ways, and its requests get the stricter result.

// asNginx reports whether a difference of ingress-nginx counts for an Ingress, and records that.
func (h *host) asNginx(i *model.Ingress) bool {
	counts := i.Adopted && !h.ownReading
	h.twoReadings = h.twoReadings || counts
	return counts
}

// typeOf returns the type by which a path of an Ingress is matched.
func (h *host) typeOf(i *model.Ingress, p model.IngressPath, regex bool) model.PathType {
	if p.Type == model.PathStart && p.Path != "/" && !regex && h.asNginx(i) {
		return model.PathPrefix
	}
	return p.Type
}

// location is equal for the paths of which ingress-nginx keeps only the oldest.
type location struct {
	path  string
	exact bool
}

// locationsOf returns the Ingress that has each location. founder has "/", unless a rule takes it.
func locationsOf(rules []claimedRule, founder *model.Ingress) map[location]*model.Ingress {
	all := map[location]*model.Ingress{{path: "/"}: founder}
	for _, r := range slices.Backward(rules) {
		for _, p := range r.Paths {
			all[location{p.Path, p.Type == model.PathExact}] = r.ingress
		}
	}
	return all
}

// usesRegex decides whether all paths of the host are regular expressions. In ingress-nginx, only the Ingresses that
// have a location count.
func (h *host) usesRegex(rules []claimedRule, founder *model.Ingress) bool {
	own, theirs := h.classRegex || slices.ContainsFunc(rules, claimedRule.regex), false
	if founder == nil || slices.ContainsFunc(rules, func(r claimedRule) bool { return !r.ingress.Adopted }) {
		return own
	}
	h.locations = locationsOf(rules, founder)
	for l, i := range h.locations {
		theirs = theirs || asksForRegex(i, l.path)
	}
	if theirs != own && h.key != "" && h.asNginx(founder) {
		return theirs
	}
	return own
}

func asksForRegex(i *model.Ingress, path string) bool {
	return i.Regex || rewrites(i.Policy.Rewrite, path)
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
	for _, rule := range own.Rules.All() {
		if !rule.Restricts() && !rule.Policy.Snippet.Runs() && rule.Server == nil {
			continue
		}
		h.OwnReading = own
		takes := func(path string) bool {
			other := h.Rules.First(path, table.PlainRequest)
			return own.Rules.First(path, table.PlainRequest) == rule && other != nil && !other.SamePlace(rule) &&
				(!other.Covers(rule) || rule.Policy.Snippet.Refuses())
		}
		start := cmp.Or(rule.Path, "/")
		if examples := []string{start, start + ".php"}; slices.ContainsFunc(examples, takes) {
			r.note(rule.Source.ObjectName, model.PathTaken.Findingf("unlike in ingress-nginx, the protection of path %q of "+
				"%s also counts for %s; to end that, write each path once, with the type Prefix", cmp.Or(rule.Written, "/"),
				r.title(), examples[slices.IndexFunc(examples, takes)]))
		}
	}
}
