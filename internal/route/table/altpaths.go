package table

import (
	"net/url"
	"path"
	"slices"
	"strings"
)

// This file has the ways in which backends may read a path.

// lenient reads an unescaped path as the most lenient backends do: backslashes divide elements, and parameters after a
// semicolon do not count. Some then remove empty elements, and others do not.
func lenient(unescaped string) []string {
	elements := strings.Split(strings.ReplaceAll(unescaped, "\\", "/"), "/")
	for i, e := range elements {
		elements[i], _, _ = strings.Cut(e, ";")
	}
	whole := strings.Join(elements, "/")
	clean := path.Clean(whole)
	if strings.HasSuffix(whole, "/") && clean != "/" {
		clean += "/"
	}
	return []string{clean, whole}
}

// unescapeAll unescapes a path again and again, as a chain of servers may.
func unescapeAll(escaped string) string {
	for range 3 {
		d, err := url.PathUnescape(escaped)
		if err != nil || d == escaped {
			break
		}
		escaped = d
	}
	return escaped
}

// maxControlRuns bounds the readings of a path, because each one costs a look-up.
const maxControlRuns = 4

// oddReadings returns the readings of an unescaped path with backslashes or control characters. A backend may keep the
// latter, strip them, or end the path at any of them.
func oddReadings(unescaped string) (all []string, err error) {
	pieces := strings.FieldsFunc(unescaped, isControl)
	if len(pieces) > maxControlRuns+1 || hasSteps(unescaped) {
		return nil, ErrAmbiguousPath
	}

	forms := []string{unescaped}
	for n := range pieces {
		forms = append(forms, strings.Join(pieces[:n+1], ""))
	}

	for _, form := range slices.Compact(forms) {
		slashes := strings.ReplaceAll(form, "\\", "/")
		all = append(append(all, mergeSlashes(form), mergeSlashes(slashes)), lenient(form)...)
		if strings.HasPrefix(slashes, "//") { // its first element may be taken for a host
			_, rest, _ := strings.Cut(strings.TrimLeft(slashes, "/"), "/")
			all = append(all, lenient("/"+rest)...)
		}
	}
	return all, nil
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

// isOdd reports whether backends disagree about a character of a path.
func isOdd(r rune) bool { return isControl(r) || r == '\\' }

// hasSteps reports whether "." or ".." stands between separators of any kind, or before a parameter.
func hasSteps(text string) bool {
	for part := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '/' || isOdd(r) }) {
		if name, _, _ := strings.Cut(part, ";"); (name == "." || name == "..") && name != text {
			return true
		}
	}
	return false
}
