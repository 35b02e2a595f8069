package ingress

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file names the habits of ingress-nginx that minato does not share, for the Ingresses that were taken over.

func (r *report) unlike(i *model.Ingress, format string, v ...any) {
	if ofNginx(i) {
		r.note(i.Name, model.SettingIgnored.Findingf("unlike minato, ingress-nginx "+format, v...))
	}
}

// suspectPath matches what ingress-nginx takes for an attempt to read its files.
var suspectPath = regexp.MustCompile(
	`/etc/(group|ingress-controller|nginx|passwd|shadow)|/var/run/secrets|_by_lua|(alias|root).*;`)

// reportPath compares one rule.
func (h *host) reportPath(r *rule) {
	exact := h.locations[location{r.OriginalPath, true}]
	prefix := h.locations[location{r.OriginalPath, false}]
	switch {
	case !r.of.TakenOver:
	case suspectPath.MatchString(r.OriginalPath):
		h.unlike(r.of, "does not serve an Ingress with the path %q", r.OriginalPath)
	case r.Type != model.PathRegex && strings.TrimSuffix(r.Path, "/") != strings.TrimSuffix(r.OriginalPath, "/"):
		h.unlike(r.of, "does not read the path %q as %q", r.OriginalPath, r.Path)
	case exact != nil && prefix != nil && r.of != exact && r.of != prefix:
		h.unlike(r.of, "may keep a third rule for path %q of %s; delete one", r.OriginalPath, h.title())
	}
}

// reportAliases compares the other names of the host.
func (h *host) reportAliases(rules []claimedRule) {
	var first []string
	for _, r := range rules {
		aliases := aliasKeys(r.ingress, h.key)
		if first == nil {
			first = aliases
		}
		for _, key := range aliases {
			name := patternOf(key).Name
			if !slices.Contains(first, key) {
				h.unlike(r.ingress, "ignores the alias %s, because an older Ingress has aliases for %s", name, h.title())
			} else if strings.HasPrefix(name, "*") {
				h.unlike(r.ingress, "also takes names with more labels for the alias %s, before any wildcard host", name)
			}
		}
	}
}

// reportCatchAll compares the rules without a host of several namespaces.
func (h *host) reportCatchAll(all []*model.Ingress) {
	by := catchAllOf(all)
	for _, r := range h.claimedRules(all) {
		if by != nil && by.Name.Namespace != r.ingress.Name.Namespace && slices.ContainsFunc(r.Paths, isRoot) {
			h.unlike(r.ingress, `gives its path "/" without a host to the default backend of Ingress %s`, by.Name)
		}
	}
}
