package table

import (
	"net/url"
	"path"
	"slices"
	"strings"
)

// This file has the ways in which backends may read a path.

// lenientForms reads an unescaped path as the most lenient backends do: backslashes divide elements, and parameters after a
// semicolon do not count. Some then remove empty elements, and others do not.
func lenientForms(unescaped string) []string {
	segments := strings.Split(strings.ReplaceAll(unescaped, "\\", "/"), "/")
	for i, segment := range segments {
		segments[i], _, _ = strings.Cut(segment, ";")
	}
	joined := strings.Join(segments, "/")
	clean := path.Clean(joined)
	if strings.HasSuffix(joined, "/") && clean != "/" {
		clean += "/"
	}
	return []string{clean, joined}
}

// unescapeRepeatedly unescapes a path again and again, as a chain of servers may.
func unescapeRepeatedly(escaped string) string {
	for range 3 {
		unescaped, err := url.PathUnescape(escaped)
		if err != nil || unescaped == escaped {
			break
		}
		escaped = unescaped
	}
	return escaped
}

// maxControlRuns bounds the readings of a path, because each one costs a look-up.
const maxControlRuns = 4

// unsafeCharForms returns the readings of an unescaped path with backslashes or control characters. A backend may keep the
// latter, strip them, or end the path at any of them.
func unsafeCharForms(unescaped string) (all []string, err error) {
	pieces := strings.FieldsFunc(unescaped, isControl)
	if len(pieces) > maxControlRuns+1 || hasDotSegment(unescaped) {
		return nil, ErrAmbiguousPath
	}

	forms := []string{unescaped}
	for n := range pieces {
		forms = append(forms, strings.Join(pieces[:n+1], ""))
	}

	for _, form := range slices.Compact(forms) {
		slashes := strings.ReplaceAll(form, "\\", "/")
		all = append(append(all, mergeSlashes(form), mergeSlashes(slashes)), lenientForms(form)...)
		if strings.HasPrefix(slashes, "//") { // its first element may be taken for a host
			_, rest, _ := strings.Cut(strings.TrimLeft(slashes, "/"), "/")
			all = append(all, lenientForms("/"+rest)...)
		}
	}
	return all, nil
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

// isUnsafeChar reports whether backends disagree about a character of a path.
func isUnsafeChar(r rune) bool { return isControl(r) || r == '\\' }

// hasDotSegment reports whether "." or ".." stands between separators of any kind, or before a parameter.
func hasDotSegment(text string) bool {
	for part := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '/' || isUnsafeChar(r) }) {
		if name, _, _ := strings.Cut(part, ";"); (name == "." || name == "..") && name != text {
			return true
		}
	}
	return false
}
