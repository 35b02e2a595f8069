package table

import (
	"net/url"
	"path"
	"slices"
	"strings"
)

// This file lists the ways in which backends may interpret a path.

// lenientPathForms interprets an unescaped path like the most lenient backends, which treat backslashes as separators
// and ignore parameters after a semicolon. It returns two forms, because only some backends remove empty segments.
func lenientPathForms(unescaped string) []string {
	joined := withoutParameters(strings.ReplaceAll(unescaped, "\\", "/"))
	clean := path.Clean(joined)
	if strings.HasSuffix(joined, "/") && clean != "/" {
		clean += "/"
	}
	return []string{clean, joined}
}

// withoutParameters removes the parameters after a semicolon from each segment of a path.
func withoutParameters(path string) string {
	segments := strings.Split(path, "/")
	for i, segment := range segments {
		segments[i], _, _ = strings.Cut(segment, ";")
	}
	return strings.Join(segments, "/")
}

// unescapeRepeatedly unescapes a path up to three times, as a chain of servers might.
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

// maxControlCharSequences limits how many separate sequences of control characters a path may contain. A backend may
// cut the path at each of them, and every such form costs a lookup.
const maxControlCharSequences = 4

// unsafeCharPathForms returns the ways in which backends may interpret an unescaped path that contains backslashes or
// control characters. A backend may keep control characters, strip them, or truncate the path at any of them.
func unsafeCharPathForms(unescaped string) ([]string, error) {
	pieces := strings.FieldsFunc(unescaped, isControl)
	if len(pieces) > maxControlCharSequences+1 || hasDotSegment(unescaped) {
		return nil, ErrAmbiguousPath
	}

	// Add the path as cut off at each control character. The last variant is the whole path without control characters.
	variants := []string{unescaped}
	for n := range pieces {
		variants = append(variants, strings.Join(pieces[:n+1], ""))
	}

	var forms []string
	for _, variant := range slices.Compact(variants) {
		slashed := strings.ReplaceAll(variant, "\\", "/")
		forms = append(forms, mergeSlashes(variant), mergeSlashes(slashed))
		forms = append(forms, lenientPathForms(variant)...)

		// A backend may take the first segment of "//a/b" for a host name.
		if strings.HasPrefix(slashed, "//") {
			_, afterHost, _ := strings.Cut(strings.TrimLeft(slashed, "/"), "/")
			forms = append(forms, lenientPathForms("/"+afterHost)...)
		}
	}
	return forms, nil
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

// isUnsafeChar reports whether r is a backslash or a control character, which backends interpret differently in a path.
func isUnsafeChar(r rune) bool { return isControl(r) || r == '\\' }

// hasDotSegment reports whether text contains a "." or ".." segment next to a slash, a backslash or a control
// character, or before a ";" parameter. A text that is just "." or ".." does not count.
func hasDotSegment(text string) bool {
	isSeparator := func(r rune) bool { return r == '/' || isUnsafeChar(r) }
	for segment := range strings.FieldsFuncSeq(text, isSeparator) {
		name, _, _ := strings.Cut(segment, ";")
		if (name == "." || name == "..") && name != text {
			return true
		}
	}
	return false
}
