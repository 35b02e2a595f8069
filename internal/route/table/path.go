package table

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
)

// ErrAmbiguousPath means that the proxy and a backend could interpret the path of a request differently.
var ErrAmbiguousPath = errors.New("ambiguous path")

// Path is a parsed request path, in the form that rules match and in the form that backends receive.
type Path struct {
	// Normalized is the form that rules match: unescaped, and without ".", ".." or empty segments. Only "%", "/",
	// backslashes and control characters stay escaped within a segment.
	Normalized string
	// Escaped is the form that backends receive. It has "." and ".." resolved, but keeps the client's escaping and any
	// double slashes after the first segment.
	Escaped string
	// Alternatives lists the other ways in which backends may interpret Escaped, in the form that rules match.
	Alternatives []string
	// HasUnsafeEscapes is true if the path contains an escaped backslash or control character. Alternatives may then
	// contain these characters unescaped, so they must never be sent to a backend.
	HasUnsafeEscapes bool
}

// ParsePath resolves "." and ".." in the escaped path of a request. As in nginx, rules ignore empty segments but
// backends receive them, because a path can contain a URL ("/300x200/https://example.org/a.png"). Only leading empty
// segments are removed, because some backends take "//a/b" for the path "/b" on host a. An escaped slash is an ordinary
// character, because names such as RabbitMQ's virtual host "/" contain it.
//
// It returns ErrAmbiguousPath for everything that could allow path traversal in a backend (as in CVE-2025-66490 and
// similar bugs): NUL, an unescaped backslash or control character, ".." above the root, "..;", and "." or ".." next to
// an escaped slash, backslash or control character.
func ParsePath(escaped string) (Path, error) {
	if !strings.HasPrefix(escaped, "/") {
		return Path{}, ErrAmbiguousPath
	}
	if isNormalizedPath(escaped) {
		return Path{Normalized: escaped, Escaped: escaped}, nil
	}

	normalized, original, err := resolveSegments(strings.Split(escaped[1:], "/"))
	if err != nil {
		return Path{}, err
	}

	unmerged := "/" + strings.Join(normalized, "/")
	path := Path{Normalized: mergeSlashes(unmerged), Escaped: "/" + strings.Join(original, "/")}
	if err := path.addAlternatives(unmerged); err != nil {
		return Path{}, err
	}
	return path, nil
}

// resolveSegments resolves the "." and ".." segments of an escaped path, and drops leading empty segments. It returns
// the remaining segments twice: normalized, and as the client escaped them.
func resolveSegments(segments []string) (normalized, original []string, err error) {
	for i, segment := range segments {
		unescaped, err := url.PathUnescape(segment)
		if err != nil || strings.ContainsFunc(segment, isUnsafeChar) || strings.Contains(unescaped, "\x00") {
			return nil, nil, ErrAmbiguousPath
		}

		isLeadingEmpty := unescaped == "" && len(normalized) == 0
		switch {
		case unescaped == "..":
			// Remove the last non-empty segment, and the empty segments after it.
			n := len(normalized)
			for n > 0 && normalized[n-1] == "" {
				n--
			}
			if n == 0 {
				return nil, nil, ErrAmbiguousPath
			}
			normalized = normalized[:n-1]
			original = original[:n-1]
		case hasDotSegment(unescaped):
			return nil, nil, ErrAmbiguousPath
		case unescaped != "." && !isLeadingEmpty: // an ordinary segment
			normalized = append(normalized, escapeUnsafe(unescaped, "%/"))
			original = append(original, segment)
			continue
		}

		// This segment was dropped. If it was the last one, keep a trailing slash: "/a/." and "/a/b/.." both become "/a/".
		if i == len(segments)-1 {
			normalized = append(normalized, "")
			original = append(original, "")
		}
	}
	return normalized, original, nil
}

// addAlternatives fills in p.Alternatives and p.HasUnsafeEscapes. unmerged is the normalized path before double slashes
// were merged.
func (p *Path) addAlternatives(unmerged string) error {
	unescapedOnce, _ := url.PathUnescape(p.Escaped) // as nginx interprets it
	unescapedFully := unescapeRepeatedly(p.Escaped)

	// A backend may unescape the path several times, keep its empty segments, or take an escaped slash for a separator.
	candidates := lenientPathForms(unescapedFully)
	for i := range candidates {
		candidates[i] = escapeUnsafe(candidates[i], "")
	}
	candidates = append(candidates, unmerged, mergeSlashes(unescapedOnce))

	// Tomcat removes the parameters before it unescapes the path, so "/a;x%2Fy/b" is "/a/b".
	servletPath, _ := url.PathUnescape(withoutParameters(p.Escaped))
	candidates = append(candidates, mergeSlashes(servletPath))

	// Backends disagree even more about backslashes and control characters.
	p.HasUnsafeEscapes = strings.ContainsFunc(unescapedOnce, isUnsafeChar)
	if p.HasUnsafeEscapes {
		for _, unescaped := range slices.Compact([]string{unescapedOnce, unescapedFully}) {
			forms, err := unsafeCharPathForms(unescaped)
			if err != nil {
				return err
			}
			candidates = append(candidates, forms...)
		}
	}

	for _, candidate := range candidates {
		if candidate != p.Normalized && !slices.Contains(p.Alternatives, candidate) {
			p.Alternatives = append(p.Alternatives, candidate)
		}
	}
	return nil
}

// parseRewrittenPath is like ParsePath for the result of a rewrite, which is unescaped like Path.Normalized.
func parseRewrittenPath(path string) (Path, error) {
	escaped := EscapePath("/" + strings.TrimPrefix(path, "/"))
	return ParsePath(escapeUnsafe(escaped, ""))
}

// trimSegments removes the first n non-empty segments of a path.
func trimSegments(path string, n int) string {
	for range n {
		path = strings.TrimLeft(path, "/")
		path = path[strings.IndexByte(path+"/", '/'):] // the appended "/" covers the last segment
	}
	return path
}

func mergeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}

// EscapedPath returns the escaped path of u, as input for ParsePath. url.URL.EscapedPath alone is not enough: if any
// character lacks its escape, it re-escapes the whole path and turns "%2F" into "/".
func EscapedPath(u *url.URL) string {
	escaped := u.EscapedPath()
	if u.RawPath != "" && u.RawPath != escaped {
		return EscapePath(u.RawPath)
	}
	return cmp.Or(escaped, "/")
}

// escapeUnsafe percent-encodes backslashes, control characters and the bytes listed in extra.
func escapeUnsafe(text, extra string) string {
	return escapeIf(text, func(c byte) bool { return isUnsafeChar(rune(c)) || strings.IndexByte(extra, c) >= 0 })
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

// isNormalizedPath reports whether path clearly needs no normalization. This is the fast path for most requests.
func isNormalizedPath(path string) bool {
	for i := range len(path) {
		if path[i] < ' ' || path[i] == 0x7f {
			return false
		}
		switch path[i] {
		case '%', ';', '\\':
			return false
		case '/':
			// An empty segment, or one that may be "." or "..".
			if i+1 < len(path) && (path[i+1] == '/' || path[i+1] == '.') {
				return false
			}
		}
	}
	return true
}

// NormalizeRulePath converts the path of a rule to the form of Path.Normalized. Unless exact is set, the path is a
// prefix and loses its trailing slash.
//
// If the path contains a backslash or control character, it is returned together with ErrAmbiguousPath. Backends
// interpret such a path in different ways, so Lookup would reject the requests that match the rule.
func NormalizeRulePath(written string, exact bool) (string, error) {
	// A valid escape such as "%20" is decoded, as in a request. If the path has any other "%", take all of them literally.
	if _, err := url.PathUnescape(written); err != nil {
		written = strings.ReplaceAll(written, "%", "%25")
	}

	path, err := ParsePath(escapeUnsafe(written, ""))
	if path.HasUnsafeEscapes {
		err = ErrAmbiguousPath
	}

	if !exact {
		return strings.TrimSuffix(path.Normalized, "/"), err
	}
	return path.Normalized, err
}

// EscapePath percent-encodes a normalized path for use in a request or a URL.
func EscapePath(path string) string {
	if _, err := url.PathUnescape(path); err != nil {
		path = strings.ReplaceAll(path, "%", "%25")
	}
	return escapeIf(path, needsEscape)
}

// NeedsEscaping reports whether path contains a byte that must be escaped in a request.
func NeedsEscaping(path string) bool {
	for i := range len(path) {
		if needsEscape(path[i]) {
			return true
		}
	}
	return false
}

func needsEscape(c byte) bool {
	switch c {
	case '!', '~':
		return false
	case '<', '>', '?', '^', '`':
		return true
	}
	return c <= '#' || c >= '{'
}
