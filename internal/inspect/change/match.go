package change

import (
	"cmp"
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/model"
)

// request is a sample request. In its host and path, "*" stands for a name that no rule mentions.
type request struct {
	host, path string
	conditions []condition
}

// condition is something that a request has besides its host and path, such as a method or a header. Values are
// compared as text, even if they are regular expressions.
type condition struct{ key, value string }

// clientKey is the key of the condition on the client's address. Its value is a range.
const clientKey = "clientip"

func (c condition) holdsFor(req request) bool {
	return slices.ContainsFunc(req.conditions, func(has condition) bool {
		isInRange := c.key == clientKey && has.key == clientKey && facts.AllowlistCovers([]string{c.value}, has.value)
		return has == c || isInRange
	})
}

func (c condition) compare(other condition) int {
	return cmp.Or(cmp.Compare(c.key, other.key), cmp.Compare(c.value, other.value))
}

func allHold(conditions []condition, req request) bool {
	return !slices.ContainsFunc(conditions, func(c condition) bool { return !c.holdsFor(req) })
}

// combineConditions returns the conditions of a, and those of b for other keys.
func combineConditions(a, b []condition) []condition {
	contradictsA := func(c condition) bool {
		return slices.ContainsFunc(a, func(other condition) bool { return other.key == c.key })
	}
	return slices.Concat(a, slices.DeleteFunc(slices.Clone(b), contradictsA))
}

// match says which requests a rule takes.
type match struct {
	// host is a name, a wildcard, or empty for all hosts. If hostRegexp is set, it is "~" and the expression.
	host       string
	hostRegexp *regexp.Regexp
	path       string // empty if the rule is not for HTTP
	pathType   model.PathType
	pathRegexp *regexp.Regexp // nil also if Go cannot compile the path
	conditions []condition
	exceptions []match // the negations in a Traefik rule
}

// setPathRegexp makes the path a regular expression. format adds the anchors that the controller implies.
func (m *match) setPathRegexp(format string) {
	m.pathType = model.PathRegex
	m.pathRegexp, _ = regexp.Compile(fmt.Sprintf(format, m.path)) // may use PCRE's syntax
}

// key is equal for matches that take the same requests in the same way.
func (m match) key() string {
	var parts []string
	for _, c := range m.conditions {
		parts = append(parts, c.key+"="+c.value)
	}
	for _, exception := range m.exceptions {
		parts = append(parts, "not "+exception.key())
	}
	return fmt.Sprintf("%q %q %s %q", m.host, m.path, m.pathType, difference(parts, nil))
}

func (m match) takes(req request) bool {
	isExcepted := func(exception match) bool { return exception.takes(req) }
	return m.takesHost(req.host) && m.takesPath(req.path) &&
		allHold(m.conditions, req) && !slices.ContainsFunc(m.exceptions, isExcepted)
}

func (m match) takesHost(host string) bool {
	return model.HostnameCovers(m.host, host) || (m.hostRegexp != nil && m.hostRegexp.MatchString(host))
}

func (m match) takesPath(path string) bool {
	switch {
	case m.pathType == model.PathPrefix:
		return strings.HasPrefix(path+"/", strings.TrimSuffix(m.path, "/")+"/")
	case m.pathType == model.PathStringPrefix:
		return strings.HasPrefix(path, m.path)
	case m.pathRegexp != nil:
		return m.pathRegexp.MatchString(path)
	}
	return path == m.path
}

// pathPrefix returns a text with which every matching path starts.
func (m match) pathPrefix() string {
	if m.pathRegexp == nil {
		return strings.TrimSuffix(m.path, "/")
	}

	parsed, err := syntax.Parse(m.pathRegexp.String(), syntax.Perl)
	if err != nil || parsed.Op != syntax.OpConcat || parsed.Sub[0].Op != syntax.OpBeginText {
		return ""
	}
	if first := parsed.Sub[1]; first.Op == syntax.OpLiteral && first.Flags&syntax.FoldCase == 0 {
		return string(first.Rune)
	}
	return ""
}

// hostSuffix returns a text with which every host that matches hostRegexp ends.
func (m match) hostSuffix() string {
	parsed, err := syntax.Parse(m.hostRegexp.String(), syntax.Perl)
	if err != nil || parsed.Op != syntax.OpConcat || parsed.Sub[len(parsed.Sub)-1].Op != syntax.OpEndText {
		return ""
	}
	if last := parsed.Sub[len(parsed.Sub)-2]; last.Op == syntax.OpLiteral && last.Flags&syntax.FoldCase == 0 {
		return string(last.Rune)
	}
	return ""
}

// sampleHost returns a host that the rule takes.
func (m match) sampleHost() string {
	if m.hostRegexp != nil {
		if examples := listExamples(m.hostRegexp); len(examples) > 0 {
			return examples[0]
		}
	}
	return m.host
}

// samplePaths returns paths that the rule or one of its exceptions takes. Any other such path matches at least the
// exact paths and the prefixes that one of the samples matches.
func (m match) samplePaths() []string {
	paths := []string{m.path}
	switch {
	case m.path == "":
	case m.pathRegexp != nil:
		if examples := listExamples(m.pathRegexp); len(examples) > 0 {
			paths = examples
		}
	case m.pathType == model.PathPrefix:
		dir := strings.TrimSuffix(m.path, "/")
		paths = []string{cmp.Or(dir, "/"), dir + "/*"}
	case m.pathType == model.PathStringPrefix:
		paths = append(paths, m.path+"*")
	}

	for i, path := range paths {
		if m.pathRegexp != nil && !strings.HasPrefix(path, "/") {
			paths[i] = "/" + path
		}
	}
	for _, exception := range m.exceptions {
		paths = append(paths, exception.samplePaths()...)
	}
	return paths
}

// Limits for the texts that stand for a regular expression.
const (
	maxExamples      = 16
	maxExampleLength = 256
)

// listExamples returns some texts that re matches.
func listExamples(re *regexp.Regexp) []string {
	parsed, err := syntax.Parse(re.String(), syntax.Perl)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(expandRegexp(parsed), func(text string) bool { return !re.MatchString(text) })
}

// expandRegexp takes each alternative, and repeats as rarely as allowed and at least once. It ignores anchors, so not
// every result matches.
func expandRegexp(re *syntax.Regexp) (texts []string) {
	switch re.Op {
	case syntax.OpLiteral:
		if re.Flags&syntax.FoldCase != 0 {
			return []string{strings.ToLower(string(re.Rune))}
		}
		return []string{string(re.Rune)}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{"*"}
	case syntax.OpCharClass:
		return expandClass(re.Rune)
	case syntax.OpStar, syntax.OpQuest:
		texts = append([]string{""}, expandRegexp(re.Sub[0])...)
	case syntax.OpRepeat:
		for _, text := range expandRegexp(re.Sub[0]) {
			texts = append(texts, strings.Repeat(text, re.Min), strings.Repeat(text, max(re.Min, 1)))
		}
	case syntax.OpAlternate, syntax.OpCapture, syntax.OpPlus:
		for _, sub := range re.Sub {
			texts = append(texts, expandRegexp(sub)...)
		}
	default: // a concatenation, or an anchor without parts
		texts = []string{""}
		for _, sub := range re.Sub {
			starts := texts
			texts = nil
			for _, end := range expandRegexp(sub) {
				for _, start := range starts {
					texts = append(texts, start+end)
				}
			}
			texts = limitExamples(texts)
		}
	}
	return limitExamples(texts)
}

func limitExamples(texts []string) []string {
	texts = slices.DeleteFunc(slices.Compact(texts), func(text string) bool { return len(text) > maxExampleLength })
	return texts[:min(len(texts), maxExamples)]
}

// expandClass returns characters of a class, which lists the first and the last character of each range. The parser
// turns an alternative such as a|b into a class, so a small class yields all of its characters.
func expandClass(ranges []rune) (texts []string) {
	const maxListed = 4
	for i := 0; i < len(ranges); i += 2 {
		for r := ranges[i]; r <= ranges[i+1] && len(texts) <= maxListed; r++ {
			texts = append(texts, string(r))
		}
	}
	if len(texts) <= maxListed {
		return texts
	}

	for _, r := range "*x0" {
		for i := 0; i < len(ranges); i += 2 {
			if ranges[i] <= r && r <= ranges[i+1] {
				return []string{string(r)}
			}
		}
	}
	return texts[:1]
}
