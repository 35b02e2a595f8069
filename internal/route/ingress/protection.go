package ingress

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"minato/internal/model"
)

// failClosed refuses all requests of the rule if p asks for any protection.
func (r *ruleBuilder) failClosed(p model.UnsupportedProtection) {
	r.protection = p
	if p.IsRequested() {
		r.FailClosedReason = FailClosedFinding(p, r.Passthrough).String()
	}
}

// FailClosedFinding says why the rules of an Ingress that asks for protection are closed.
func FailClosedFinding(p model.UnsupportedProtection, passthrough bool) model.Finding {
	refused := "requests get error 503"
	if passthrough {
		refused = "TLS connections are closed"
	}

	reasons := slices.Clip(p.ConfigMapReasons)
	fix := ""
	if len(p.Annotations) > 0 {
		whose := ""
		if p.From != nil {
			whose = " of Ingress " + p.From.String()
		}
		reasons = append(reasons, fmt.Sprintf("minato cannot give the protection that these annotations%s ask for: %s",
			whose, strings.Join(p.Annotations, ", ")))
		fix = "remove them if everybody may have access"
	}

	return model.Finding{
		Code: model.Closed,
		Text: refused + ", because " + strings.Join(reasons, "; and because "),
		Fix:  fix,
	}
}

// literalPrefixRegexp returns an expression that matches at least the paths of one that only nginx supports, such as one with a
// look-ahead: all those that begin with its first plain characters.
func literalPrefixRegexp(written string) *regexp.Regexp {
	return regexp.MustCompile("(?i)^" + regexp.QuoteMeta(literalPrefix(written)))
}

// literalPrefix returns the characters with which every match of an expression begins.
func literalPrefix(written string) string {
	end := strings.IndexAny(written, `\.+*?()|[]{}^$`)
	switch {
	case end < 0:
		end = len(written)
	case end == 0 || mayHaveTopLevelAlternation(written):
		end = 0
	case strings.Contains("*?{", written[end:end+1]): // the character before it may be missing
		end = strings.LastIndexByte(written[:end-1], '/') + 1
	}
	return strings.ToValidUTF8(written[:end], "")
}

// mayHaveTopLevelAlternation reports whether an expression may have a "|" outside of all groups.
func mayHaveTopLevelAlternation(written string) bool {
	if strings.ContainsAny(written, `[\#`) { // parentheses may then be plain characters
		return strings.Contains(written, "|")
	}

	depth := 0
	for _, c := range written {
		switch {
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == '|' && depth <= 0:
			return true
		}
	}
	return false
}

// reportShadowedPaths tells both sides if a regular expression takes the requests of a shorter one that has more protection.
// The order stays, because it is that of ingress-nginx.
func (h *hostBuilder) reportShadowedPaths() {
	if !h.hasRegex {
		return
	}

	paths := h.sortedPaths()
	for n, r := range paths {
		if !r.RestrictsAccess() || r.Backtracking != nil {
			continue
		}

		weaker := func(o *ruleBuilder) bool { return !o.AtLeastAsStrict(&r.Rule) }
		if !slices.ContainsFunc(paths[:n], weaker) {
			continue
		}

		start := samplePath(r.Regexp)
		for _, path := range []string{start, strings.TrimSuffix(start, "/") + "/~"} {
			if o := h.lookupPath(path); o != nil && r.Regexp.MatchString(path) && weaker(o) {
				text := fmt.Sprintf("path %q of %s hides the protected path %q of %s on %s, so requests "+
					"for %s lack that protection. As in ingress-nginx, the longer of two regular expressions is tried "+
					"first; make the protected path the longer one", o.OriginalPath, o.Source, r.OriginalPath, r.Source,
					h.describeHost(), strings.TrimSuffix(path, "~"))
				h.addFinding(r.ingress.Name, model.PathTaken.Sharedf("%s", text))
				h.addFinding(o.ingress.Name, model.PathTaken.Sharedf("%s", text))
				break
			}
		}
	}
}

// samplePath returns a short path that an expression is likely to match.
func samplePath(expr *regexp.Regexp) string {
	tree, err := syntax.Parse(strings.TrimPrefix(expr.String(), "(?i)"), syntax.Perl)
	if err != nil {
		return "/"
	}

	var b strings.Builder
	var write func(*syntax.Regexp)
	write = func(e *syntax.Regexp) {
		switch e.Op {
		case syntax.OpLiteral:
			b.WriteString(string(e.Rune))
		case syntax.OpCharClass:
			if len(e.Rune) > 0 {
				b.WriteRune(min(e.Rune[len(e.Rune)-1], max(e.Rune[len(e.Rune)-2], 'z')))
			}
		case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
			b.WriteByte('x')
		case syntax.OpAlternate:
			write(e.Sub[0])
		case syntax.OpConcat, syntax.OpCapture, syntax.OpPlus:
			for _, sub := range e.Sub {
				write(sub)
			}
		}
	}

	write(tree.Simplify())
	return "/" + strings.TrimPrefix(b.String(), "/")
}
