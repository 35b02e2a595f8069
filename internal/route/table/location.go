package table

import (
	"strings"

	"minato/internal/model"
)

// destination is where a request is served: at a rule, at a location of a snippet, or nowhere.
type destination struct {
	rule     *Rule
	location *model.SnippetLocation
}

// findDestination chooses between locations and the rule for a path, which may be nil. As in nginx, an exact path comes
// first, then the first regular expression, then the longest beginning.
func findDestination(all []model.SnippetLocation, rule *Rule, path string) (destination, error) {
	var longest, withSlash *model.SnippetLocation
	for i := range all {
		switch l := &all[i]; {
		case l.Type == model.PathExact && l.Path == path:
			return destination{location: l}, nil
		case l.Type == model.PathStringPrefix && strings.HasPrefix(path, l.Path) &&
			(longest == nil || len(l.Path) > len(longest.Path)):
			longest = l
		case needsSlashRedirect(l, path):
			withSlash = l
		}
	}

	best := destination{rule: rule}
	if rule != nil && rule.Path == path && (rule.Type == model.PathExact || rule.Type == model.PathPrefix) {
		if rule.Type == model.PathExact || !strings.HasSuffix(rule.OriginalPath, "/") {
			return best, nil // ingress-nginx also makes an exact location of a Prefix
		}
		rule = nil // for nginx, "/a/" is not for "/a"
	}

	if withSlash != nil && (longest == nil || longest.Path != path) &&
		(rule == nil || rule.Type != model.PathStringPrefix || rule.Path != path) {
		return destination{location: withSlash}, nil
	}

	if longest != nil && locationOutranksRule(longest, rule) {
		best = (destination{location: longest})
		if longest.NoRegex {
			return best, nil
		}
	}

	regexRule := rule != nil && rule.Type == model.PathRegex
	for i := range all {
		if l := &all[i]; l.Type == model.PathRegex && !(l.AfterIngressPaths && regexRule) {
			if groups, err := l.Pattern.Groups(path); groups != nil || err != nil {
				return destination{location: l}, err
			}
		}
	}

	if regexRule {
		return destination{rule: rule}, nil
	}
	return best, nil
}

// locationOutranksRule reports whether a location has a longer beginning than a rule. nginx refuses two with the same one; here the
// location then counts if it has anything to say.
func locationOutranksRule(l *model.SnippetLocation, rule *Rule) bool {
	if rule == nil || rule.Type == model.PathRegex {
		return true
	}
	length := len(rule.Path)
	if rule.Type == model.PathPrefix {
		length++ // for its slash
	}
	return len(l.Path) > length || (len(l.Path) == length &&
		(l.DependsOnRequest() || l.ProxyPass != nil || l.FailClosedReason != "" || len(l.AddressRules) > 0))
}
