package ingress

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"minato/internal/model"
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

// isProtected reports whether the rule's access control or its snippet may reject requests.
func (r *ruleBuilder) isProtected() bool { return r.RestrictsAccess() || r.Policy.Snippet.MayReject() }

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

// reportShadowedPaths warns if a longer regex path takes requests away from a shorter one that has stricter access
// control. The owners of both Ingresses get the warning. The rules are not reordered, because their order must match
// ingress-nginx.
func (h *hostBuilder) reportShadowedPaths() {
	if !h.hasRegex {
		return
	}

	paths := h.sortedPaths()
	for i, protected := range paths {
		if !protected.RestrictsAccess() || protected.BacktrackingRegexp != nil {
			continue
		}

		isWeaker := func(other *ruleBuilder) bool { return !other.AtLeastAsStrict(&protected.Rule) }
		if !slices.ContainsFunc(paths[:i], isWeaker) {
			continue
		}

		// Test a path that the protected rule matches, and a subpath of it. "~" is just an arbitrary file name.
		sample := samplePath(protected.Regexp)
		for _, path := range []string{sample, strings.TrimSuffix(sample, "/") + "/~"} {
			winner := h.lookupPath(path)
			if winner != nil && protected.Regexp.MatchString(path) && isWeaker(winner) {
				h.addShadowingFindings(protected, winner, strings.TrimSuffix(path, "~"))
				break
			}
		}
	}
}

// addShadowingFindings tells the owners of two rules that requests for path match the rule winner, and so bypass the
// access control of the rule protected.
func (h *hostBuilder) addShadowingFindings(protected, winner *ruleBuilder, path string) {
	text := fmt.Sprintf("path %q of %s hides the protected path %q of %s on %s, so requests "+
		"for %s lack that protection. As in ingress-nginx, the longer of two regular expressions is tried "+
		"first; make the protected path the longer one",
		winner.OriginalPath, winner.Source, protected.OriginalPath, protected.Source, h.describeHost(), path)
	h.addFinding(protected.ingress.Name, model.PathTaken.Sharedf("%s", text))
	h.addFinding(winner.ingress.Name, model.PathTaken.Sharedf("%s", text))
}

// samplePath returns a short path that a regular expression is likely to match.
func samplePath(expr *regexp.Regexp) string {
	tree, err := syntax.Parse(strings.TrimPrefix(expr.String(), "(?i)"), syntax.Perl)
	if err != nil {
		return "/"
	}

	var b strings.Builder
	writeSampleMatch(&b, tree.Simplify())
	return "/" + strings.TrimPrefix(b.String(), "/")
}

// writeSampleMatch writes a short string that matches a parsed regular expression. It omits all optional parts.
func writeSampleMatch(b *strings.Builder, node *syntax.Regexp) {
	switch node.Op {
	case syntax.OpLiteral:
		b.WriteString(string(node.Rune))
	case syntax.OpCharClass:
		if n := len(node.Rune); n > 0 {
			// Pick a character from the class's last range, as close to 'z' as possible.
			low, high := node.Rune[n-2], node.Rune[n-1]
			b.WriteRune(min(high, max(low, 'z')))
		}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		b.WriteByte('x')
	case syntax.OpAlternate:
		writeSampleMatch(b, node.Sub[0])
	case syntax.OpConcat, syntax.OpCapture, syntax.OpPlus:
		for _, sub := range node.Sub {
			writeSampleMatch(b, sub)
		}
	}
}
