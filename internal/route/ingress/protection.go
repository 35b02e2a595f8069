package ingress

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/pcre"
)

// failClosed makes the rule reject all requests if the Ingress asks for access control that minato cannot provide. It
// does not reject anything if protection is empty.
func (r *ruleBuilder) failClosed(protection model.UnsupportedProtection) {
	r.unsupportedProtection = protection
	if protection.IsRequested() {
		r.FailClosedReason = FailClosedFinding(protection, r.Passthrough).String()
	}
}

// mayReject reports whether the rule's access control or its snippet may reject requests.
func (r *ruleBuilder) mayReject() bool { return r.RestrictsAccess() || r.Policy.Snippet.MayReject() }

// FailClosedFinding explains why the rules of an Ingress with unsupported protection reject all traffic. With
// passthrough, it speaks of TLS connections instead of requests.
func FailClosedFinding(p model.UnsupportedProtection, passthrough bool) model.Finding {
	effect := "requests get error 503"
	if passthrough {
		effect = "TLS connections are closed"
	}

	reasons := slices.Clip(p.ConfigMapReasons)
	var fix string
	if len(p.Annotations) > 0 {
		var origin string
		if p.SourceIngress != nil {
			origin = " of Ingress " + p.SourceIngress.String()
		}
		reasons = append(reasons, fmt.Sprintf("minato cannot give the protection that these annotations%s ask for: %s",
			origin, strings.Join(p.Annotations, ", ")))
		fix = "remove them if everybody may have access"
	}

	return model.Finding{
		Code: model.Closed,
		Text: effect + ", because " + strings.Join(reasons, "; and because "),
		Fix:  fix,
	}
}

// literalPrefixRegexp returns a regular expression that matches all paths that start with the literal prefix of expr.
// It therefore matches every path that expr does. It is used when package regexp does not support expr, for example
// because of a look-ahead.
func literalPrefixRegexp(expr string) *regexp.Regexp {
	return regexp.MustCompile("(?i)^" + regexp.QuoteMeta(literalPrefix(expr)))
}

// literalPrefix returns a string with which every match of the regular expression starts. It may be empty.
func literalPrefix(expr string) string {
	end := strings.IndexAny(expr, `\.+*?()|[]{}^$`)
	switch {
	case end < 0:
		end = len(expr)
	case end == 0 || pcre.MayHaveTopLevelAlternation(expr):
		end = 0
	// In "/a/bc?", the quantifier makes the character before it optional. Cut back to the last slash, "/a/".
	case strings.Contains("*?{", expr[end:end+1]):
		end = strings.LastIndexByte(expr[:end-1], '/') + 1
	}
	return strings.ToValidUTF8(expr[:end], "")
}

// findHiddenPaths returns the protected paths from which a longer regular expression takes requests. The rules are not
// reordered, because their order must match ingress-nginx.
func (h *hostBuilder) findHiddenPaths() []table.HiddenRule {
	if !h.hasRegex {
		return nil
	}

	var rules []*table.Rule
	for _, r := range h.sortedPaths() {
		rules = append(rules, &r.Rule)
	}
	return table.FindHidden(rules)
}

// reportHiddenPaths tells the owners of both Ingresses that one hides a protected path of the other.
func (h *hostBuilder) reportHiddenPaths() {
	for _, hidden := range h.findHiddenPaths() {
		h.addFinding(hidden.Rule.Source.ObjectName, hidden.Finding(h.describeHost()))
		h.addFinding(hidden.Winner.Source.ObjectName, hidden.Finding(h.describeHost()))
	}
}

// reportPathsHiddenByOtherNamespaces is like reportHiddenPaths, for the rules without a host of several namespaces.
// Their checks never apply to each other, but neither do the requests reach the protected rule's backends.
func (h *hostBuilder) reportPathsHiddenByOtherNamespaces() {
	for _, hidden := range h.findHiddenPaths() {
		protected, winner := hidden.Rule, hidden.Winner
		if protected.Source.Namespace == winner.Source.Namespace {
			continue
		}

		finding := model.PathTaken.Sharedf("path %q of %s hides the protected path %q of %s on %s, so the other "+
			"namespace gets the requests for %s. As in ingress-nginx, the longer of two regular expressions is tried "+
			"first; make the protected path the longer one",
			winner.OriginalPath, winner.Source, protected.OriginalPath, protected.Source, h.describeHost(), hidden.Path)
		h.addFinding(protected.Source.ObjectName, finding)
		h.addFinding(winner.Source.ObjectName, finding)
	}
}
