package table

import (
	"strings"

	"minato/internal/model"
)

// destination is where a request is served: at a rule or at a location block of a snippet. If both fields are nil,
// nothing matches the request.
type destination struct {
	rule     *Rule
	location *model.SnippetLocation
}

// findDestination chooses between the location blocks of a snippet and the rule that matches path, which may be nil.
// As in nginx, an exact path wins, then the first matching regular expression, then the longest prefix.
func (r *snippetRunner) findDestination(
	locations []model.SnippetLocation, rule *Rule, path string,
) (destination, error) {
	exact, longest, withSlash := matchLiteralLocations(locations, path)
	if exact != nil {
		return destination{location: exact}, nil
	}

	// Next, a rule wins if its path equals the request's path.
	best := destination{rule: rule}
	if rule.hasPath(model.PathExact, path) {
		return best, nil
	}
	if rule.hasPath(model.PathPrefix, path) {
		if !strings.HasSuffix(rule.OriginalPath, "/") {
			return best, nil // ingress-nginx also generates an exact location for a Prefix path
		}
		rule = nil // the rule was written as "/a/", which in nginx does not match the request "/a"
	}

	// nginx redirects "/a" to the location "/a/", unless "/a" is a prefix location itself.
	isPrefixLocation := (longest != nil && longest.Path == path) || rule.hasPath(model.PathStringPrefix, path)
	if withSlash != nil && !isPrefixLocation {
		return destination{location: withSlash}, nil
	}

	// Remember the longest prefix. If it has the "^~" modifier, regular expressions are not tried.
	if longest != nil && locationOutranksRule(longest, rule) {
		best = destination{location: longest}
		if longest.SkipsRegexLocations {
			return best, nil
		}
	}

	// Try the regular expression locations in order. If the rule is a regular expression too, skip the locations that
	// nginx would try after it.
	ruleIsRegex := rule != nil && rule.Type == model.PathRegex
	for i := range locations {
		loc := &locations[i]
		if loc.Type != model.PathRegex || (loc.AfterRuleRegexes && ruleIsRegex) {
			continue
		}
		if !r.budget.spend(loc.Pattern.Work(path) * r.readings()) {
			return destination{}, errSnippetLimit
		}

		groups, err := loc.Pattern.Groups(path)
		if groups != nil || err != nil {
			return destination{location: loc}, err
		}
	}

	if ruleIsRegex {
		return destination{rule: rule}, nil
	}
	return best, nil
}

// matchLiteralLocations returns the exact location for path, if there is one. Otherwise it returns the longest matching
// prefix location, and the location that nginx would redirect to by appending a slash. Each result may be nil.
func matchLiteralLocations(
	locations []model.SnippetLocation, path string,
) (exact, longest, withSlash *model.SnippetLocation) {
	for i := range locations {
		loc := &locations[i]
		switch {
		case loc.Type == model.PathExact && loc.Path == path:
			return loc, nil, nil
		case loc.Type == model.PathStringPrefix && strings.HasPrefix(path, loc.Path):
			if longest == nil || len(loc.Path) > len(longest.Path) {
				longest = loc
			}
		case needsSlashRedirect(loc, path):
			withSlash = loc
		}
	}
	return nil, longest, withSlash
}

// hasPath reports whether the rule has exactly this path type and path. r may be nil.
func (r *Rule) hasPath(pathType model.PathType, path string) bool {
	return r != nil && r.Type == pathType && r.Path == path
}

// locationOutranksRule reports whether a snippet's prefix location wins over rule, which may be nil. The longer prefix
// wins. If both are equally long, which nginx would reject, the location wins unless it has no effect on requests.
func locationOutranksRule(loc *model.SnippetLocation, rule *Rule) bool {
	if rule == nil || rule.Type == model.PathRegex {
		return true
	}

	ruleLength := len(rule.Path)
	if rule.Type == model.PathPrefix {
		ruleLength++ // nginx writes the Prefix path "/a" as the location "/a/"
	}
	if len(loc.Path) != ruleLength {
		return len(loc.Path) > ruleLength
	}
	return loc.DependsOnRequest() || loc.ProxyPass != nil || loc.FailClosedReason != "" || len(loc.AddressRules) > 0
}
