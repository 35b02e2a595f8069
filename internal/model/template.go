package model

import (
	"slices"
	"strings"
)

// Template is a string with nginx variables, such as "https://$host$request_uri".
type Template []TemplatePart

// TemplatePart is a variable, or a literal if Variable is empty.
type TemplatePart struct{ Literal, Variable string }

func (t Template) String() string {
	var b strings.Builder
	for _, p := range t {
		b.WriteString(p.Literal)
		if p.Variable != "" {
			b.WriteString("${" + p.Variable + "}")
		}
	}
	return b.String()
}

// UsesAuthResponse reports whether the template contains a part of the auth server's response.
func (t Template) UsesAuthResponse() bool {
	return slices.ContainsFunc(t, func(p TemplatePart) bool { return IsAuthResponseVariable(p.Variable) })
}

// IsCaptureGroup reports whether a variable is one of $0 to $9. No other name has only one character.
func IsCaptureGroup(name string) bool { return len(name) == 1 }

// IsAuthResponseVariable reports whether a variable stands for a header or a cookie of the auth server's response.
func IsAuthResponseVariable(name string) bool {
	return strings.HasPrefix(name, "upstream_http_") || strings.HasPrefix(name, "upstream_cookie_")
}

// Limits on the total size of variable values, in bytes.
const (
	maxExpandedBytesPerTemplate = 64 << 10  // for one template
	maxExpandedBytesPerRequest  = 256 << 10 // for all templates that one Expander expands
)

// Expander expands the templates of one request, and limits their total size. Without the limit, a template that
// repeats a client's header many times could exhaust the proxy's memory. All expansion must therefore go through an
// Expander. The zero value is ready to use.
type Expander struct{ expandedBytes int }

// LimitExceeded reports whether the variable values were too large. Some expansions are then empty, so the request must
// be rejected.
func (e *Expander) LimitExceeded() bool { return e.expandedBytes > maxExpandedBytesPerRequest }

// Expand replaces the variables in t with the values that lookup returns. Once a size limit is exceeded, it returns ""
// for every template except a plain literal.
func (e *Expander) Expand(t Template, lookup func(variable string) string) string {
	if len(t) == 1 && t[0].Variable == "" {
		return t[0].Literal
	}

	var b strings.Builder
	var templateBytes int
	for _, part := range t {
		text := part.Literal
		if part.Variable != "" && !e.LimitExceeded() {
			text = lookup(part.Variable)
			templateBytes += len(text)
			e.expandedBytes += len(text)
			if templateBytes > maxExpandedBytesPerTemplate {
				// one oversized template makes LimitExceeded true for the whole request
				e.expandedBytes += maxExpandedBytesPerRequest
			}
		}

		if e.LimitExceeded() {
			return ""
		}
		b.WriteString(text)
	}
	return b.String()
}
