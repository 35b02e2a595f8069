package table

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// ErrAmbiguousPath means that the proxy and a backend could read the path of a request differently.
var ErrAmbiguousPath = errors.New("ambiguous path")

// Path is the path of a request: as rules match it, and as backends get it.
type Path struct {
	Normalized   string   // without escapes, "." and ".." elements and empty elements; but see escapeUnsafe
	Escaped      string   // the same elements as the client escaped them, and the empty ones between them
	Alternatives []string // in the form of Match, as backends may read Escaped otherwise
	// HasUnsafeEscapes says that it has an escaped backslash or control character. Others may then have them unescaped. So
	// these only serve to check that all readings have the same rule, and nothing is made of them.
	HasUnsafeEscapes bool
}

// ParsePath resolves "." and ".." in the escaped path of a request. As in nginx, empty elements do not count for rules,
// but backends get them, because a path can contain an address ("/300x200/https://example.org/a.png"). Only those at
// the start are removed: some backends take "//a/b" for the path "/b" of host a. An escaped slash is a character like
// any other, because names such as RabbitMQ's virtual host "/" contain it.
//
// It returns ErrAmbiguousPath for everything that a backend could take for a way to other elements (as in
// CVE-2025-66490 and its relatives): NUL, a backslash or a control character without its escape, ".." above the root,
// "..;", and "." or ".." beside an escaped slash, backslash or control character.
func ParsePath(escaped string) (Path, error) {
	if !strings.HasPrefix(escaped, "/") {
		return Path{}, ErrAmbiguousPath
	}
	if isNormalizedPath(escaped) {
		return Path{Normalized: escaped, Escaped: escaped}, nil
	}

	var matched, kept []string
	elements := strings.Split(escaped[1:], "/")
	for i, e := range elements {
		d, err := url.PathUnescape(e)
		if err != nil || strings.ContainsFunc(e, isUnsafeChar) || strings.Contains(d, "\x00") {
			return Path{}, ErrAmbiguousPath
		}

		last := i == len(elements)-1
		switch {
		case d == "..":
			n := len(matched)
			for n > 0 && matched[n-1] == "" {
				n--
			}
			if n == 0 {
				return Path{}, ErrAmbiguousPath
			}
			matched, kept = matched[:n-1], kept[:n-1]
		case hasDotSegment(d):
			return Path{}, ErrAmbiguousPath
		case d != "." && (d != "" || len(matched) > 0):
			matched = append(matched, escapeUnsafe(d, "%/"))
			kept = append(kept, e)
			continue
		}

		if last { // "/a/", "/a/." and "/a/b/.." are the folder a
			matched, kept = append(matched, ""), append(kept, "")
		}
	}

	whole := "/" + strings.Join(matched, "/")
	p := Path{Normalized: mergeSlashes(whole), Escaped: "/" + strings.Join(kept, "/")}
	once, _ := url.PathUnescape(p.Escaped) // as nginx reads it
	fully := unescapeRepeatedly(p.Escaped)
	others := lenientForms(fully)
	for i := range others {
		others[i] = escapeUnsafe(others[i], "")
	}

	others = append(others, whole, mergeSlashes(once))
	p.HasUnsafeEscapes = strings.ContainsFunc(once, isUnsafeChar)
	if p.HasUnsafeEscapes {
		for _, unescaped := range slices.Compact([]string{once, fully}) {
			more, err := unsafeCharForms(unescaped)
			if err != nil {
				return Path{}, err
			}
			others = append(others, more...)
		}
	}

	for _, other := range others {
		if other != p.Normalized && !slices.Contains(p.Alternatives, other) {
			p.Alternatives = append(p.Alternatives, other)
		}
	}
	return p, nil
}

// parseRewrittenPath is ParsePath for a path that a rule has made, in the form of Path.Normalized.
func parseRewrittenPath(path string) (Path, error) {
	return ParsePath(escapeUnsafe(Escape("/"+strings.TrimPrefix(path, "/")), ""))
}

func mergeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}

// EscapedPath returns the path of an address for ParsePath. If a character lacks its escape, url.URL.EscapedPath
// escapes the whole path anew, and makes "/" of "%2F".
func EscapedPath(u *url.URL) string {
	escaped := u.EscapedPath()
	if u.RawPath != "" && u.RawPath != escaped {
		return Escape(u.RawPath)
	}
	return cmp.Or(escaped, "/")
}

// escapeUnsafe escapes some characters, besides backslashes and control characters. In Path.Normalized, they are "%" and
// "/".
func escapeUnsafe(text, special string) string {
	return escapeIf(text, func(c byte) bool { return isUnsafeChar(rune(c)) || strings.IndexByte(special, c) >= 0 })
}

func escapeIf(text string, shouldEscape func(byte) bool) string {
	var b strings.Builder
	copied := 0
	for i := range len(text) {
		if shouldEscape(text[i]) {
			b.WriteString(text[copied:i])
			fmt.Fprintf(&b, "%%%02X", text[i])
			copied = i + 1
		}
	}
	return b.String() + text[copied:]
}

// isNormalizedPath reports whether the path is in its normal form already. Most paths are, and cost nothing more.
func isNormalizedPath(path string) bool {
	for i := range len(path) {
		if path[i] < ' ' || path[i] == 0x7f {
			return false
		}
		switch path[i] {
		case '%', ';', '\\':
			return false
		case '/':
			if i+1 < len(path) && (path[i+1] == '/' || path[i+1] == '.') {
				return false
			}
		}
	}
	return true
}

// NormalizeRulePath returns the path of a rule in the form of Path.Normalized. A prefix has no slash at its end. An odd
// path is returned with ErrAmbiguousPath: the readings of its requests have other rules, so its rule can only make them
// fail.
func NormalizeRulePath(written string, exact bool) (string, error) {
	// Users write paths without escapes. A valid escape means what it means in a request.
	if _, err := url.PathUnescape(written); err != nil {
		written = strings.ReplaceAll(written, "%", "%25")
	}
	p, err := ParsePath(escapeUnsafe(written, ""))
	if p.HasUnsafeEscapes {
		err = ErrAmbiguousPath
	}
	if !exact {
		return strings.TrimSuffix(p.Normalized, "/"), err
	}
	return p.Normalized, err
}

// Escape encodes a path in the form of Path.Normalized for a request or an address.
func Escape(path string) string {
	if _, err := url.PathUnescape(path); err != nil {
		path = strings.ReplaceAll(path, "%", "%25")
	}
	return escapeIf(path, needsEscape)
}

// NeedsEscaping reports whether a path has a byte that a request must not contain unescaped.
func NeedsEscaping(path string) bool {
	for i := range len(path) {
		if needsEscape(path[i]) {
			return true
		}
	}
	return false
}

func needsEscape(c byte) bool {
	return (c <= '#' && c != '!') || (c >= '{' && c != '~') || c == '<' || c == '>' || c == '?' || c == '^' || c == '`'
}
