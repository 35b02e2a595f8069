package ingress

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file names the habits of ingress-nginx that minato does not share, for the Ingresses that were taken over.

func (r *hostReport) reportNginxDifference(i *model.Ingress, format string, v ...any) {
	if isFromNginx(i) {
		r.addFinding(i.Name, model.SettingIgnored.Findingf("unlike minato, ingress-nginx "+format, v...))
	}
}

// nginxForbiddenPath matches what ingress-nginx takes for an attempt to read its files.
var nginxForbiddenPath = regexp.MustCompile(
	`/etc/(group|ingress-controller|nginx|passwd|shadow)|/var/run/secrets|_by_lua|(alias|root).*;`)

// reportPathDifferences compares one rule.
func (h *hostBuilder) reportPathDifferences(r *ruleBuilder) {
	exact := h.locationOwners[nginxLocation{r.OriginalPath, true}]
	prefix := h.locationOwners[nginxLocation{r.OriginalPath, false}]
	switch {
	case !r.ingress.TakenOver:
	case nginxForbiddenPath.MatchString(r.OriginalPath):
		h.reportNginxDifference(r.ingress, "does not serve an Ingress with the path %q", r.OriginalPath)
	case r.Type != model.PathRegex && strings.TrimSuffix(r.Path, "/") != strings.TrimSuffix(r.OriginalPath, "/"):
		h.reportNginxDifference(r.ingress, "does not read the path %q as %q", r.OriginalPath, r.Path)
	case exact != nil && prefix != nil && r.ingress != exact && r.ingress != prefix:
		h.reportNginxDifference(r.ingress, "may keep a third rule for path %q of %s; delete one", r.OriginalPath, h.describeHost())
	}
}

// reportAliasDifferences compares the other names of the host.
func (h *hostBuilder) reportAliasDifferences(rules []ingressRule) {
	var first []string
	for _, r := range rules {
		aliases := aliasKeys(r.ingress, h.key)
		if first == nil {
			first = aliases
		}
		for _, key := range aliases {
			name := patternForKey(key).Name
			if !slices.Contains(first, key) {
				h.reportNginxDifference(r.ingress, "ignores the alias %s, because an older Ingress has aliases for %s", name, h.describeHost())
			} else if strings.HasPrefix(name, "*") {
				h.reportNginxDifference(r.ingress, "also takes names with more labels for the alias %s, before any wildcard host", name)
			}
		}
	}
}

// reportCatchAllDifferences compares the rules without a host of several namespaces.
func (h *hostBuilder) reportCatchAllDifferences(all []*model.Ingress) {
	by := findCatchAll(all)
	for _, r := range h.collectRules(all) {
		if by != nil && by.Name.Namespace != r.ingress.Name.Namespace && slices.ContainsFunc(r.Paths, isRootPrefix) {
			h.reportNginxDifference(r.ingress, `gives its path "/" without a host to the default backend of Ingress %s`, by.Name)
		}
	}
}
