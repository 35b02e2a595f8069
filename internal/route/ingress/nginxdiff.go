package ingress

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file adds findings that tell the owner of an Ingress where minato behaves differently from ingress-nginx.

// reportNginxDifference adds a finding if ing comes from ingress-nginx. format describes what ingress-nginx would do.
func (r *hostReport) reportNginxDifference(ing *model.Ingress, format string, args ...any) {
	if isFromNginx(ing) {
		r.addFinding(ing.Name, model.SettingIgnored.Findingf("unlike minato, ingress-nginx "+format, args...))
	}
}

// nginxForbiddenPath matches the paths that ingress-nginx rejects as attempts to read its files.
var nginxForbiddenPath = regexp.MustCompile(
	`/etc/(group|ingress-controller|nginx|passwd|shadow)|/var/run/secrets|_by_lua|(alias|root).*;`)

// reportPathDifferences adds a finding if ingress-nginx would treat the rule's path differently.
func (h *hostBuilder) reportPathDifferences(r *ruleBuilder) {
	ing := r.ingress
	if !ing.TakenOver {
		return
	}

	exactOwner := h.locationOwners[nginxLocation{path: r.OriginalPath, exact: true}]
	prefixOwner := h.locationOwners[nginxLocation{path: r.OriginalPath}]
	changedByNormalization := strings.TrimSuffix(r.Path, "/") != strings.TrimSuffix(r.OriginalPath, "/")
	switch {
	case nginxForbiddenPath.MatchString(r.OriginalPath):
		h.reportNginxDifference(ing, "does not serve an Ingress with the path %q", r.OriginalPath)
	case r.Type != model.PathRegex && changedByNormalization:
		h.reportNginxDifference(ing, "does not read the path %q as %q", r.OriginalPath, r.Path)
	// Other Ingresses already have both the exact and the prefix location for this path.
	case exactOwner != nil && prefixOwner != nil && ing != exactOwner && ing != prefixOwner:
		h.reportNginxDifference(ing, "may keep a third rule for path %q of %s; delete one",
			r.OriginalPath, h.describeHost())
	}
}

// reportAliasDifferences adds findings for the aliases of the host that ingress-nginx would treat differently.
func (h *hostBuilder) reportAliasDifferences(rules []ingressRule) {
	// ingress-nginx uses only the aliases of the oldest Ingress that has any.
	var oldestAliases []string
	for _, rule := range rules {
		aliases := aliasKeys(rule.ingress, h.key)
		if oldestAliases == nil {
			oldestAliases = aliases
		}

		for _, key := range aliases {
			alias := patternForKey(key).Name
			if !slices.Contains(oldestAliases, key) {
				h.reportNginxDifference(rule.ingress,
					"ignores the alias %s, because an older Ingress has aliases for %s", alias, h.describeHost())
			} else if strings.HasPrefix(alias, "*") {
				h.reportNginxDifference(rule.ingress,
					"also takes names with more labels for the alias %s, before any wildcard host", alias)
			}
		}
	}
}

// reportCatchAllDifferences adds a finding for each rule without a host that has the path "/", if another namespace has
// an Ingress with only a default backend. ingress-nginx would send the requests for "/" to that default backend.
func (h *hostBuilder) reportCatchAllDifferences(ingresses []*model.Ingress) {
	catchAll := findCatchAll(ingresses)
	for _, rule := range h.collectRules(ingresses) {
		inOtherNamespace := catchAll != nil && catchAll.Name.Namespace != rule.ingress.Name.Namespace
		if inOtherNamespace && slices.ContainsFunc(rule.Paths, isRootPrefix) {
			h.reportNginxDifference(rule.ingress,
				`gives its path "/" without a host to the default backend of Ingress %s`, catchAll.Name)
		}
	}
}
