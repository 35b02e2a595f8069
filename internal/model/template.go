package model

import "strings"

// Template is text with variables, such as "https://$host$request_uri". Their names are those of nginx.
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

// How many bytes the values of variables may have: in one text, and in all texts of an Expansion.
const (
	maxTemplateBytes = 64 << 10
	maxRequestBytes  = 256 << 10
)

// Expander gives texts the values of their variables, for one request. It is the only way to do so, because a tenant
// can repeat a variable whose value a client chooses. The zero value is ready.
type Expander struct{ expandedBytes int }

// LimitExceeded reports whether the values were too long. Some texts are empty then, so the request must not go on.
func (e *Expander) LimitExceeded() bool { return e.expandedBytes > maxRequestBytes }

// Expand returns a text with the values of its variables.
func (e *Expander) Expand(t Template, value func(variable string) string) string {
	if len(t) == 1 && t[0].Variable == "" {
		return t[0].Literal
	}

	var b strings.Builder
	size := 0
	for _, p := range t {
		part := p.Literal
		if p.Variable != "" && !e.LimitExceeded() {
			part = value(p.Variable)
			size, e.expandedBytes = size+len(part), e.expandedBytes+len(part)
			if size > maxTemplateBytes {
				e.expandedBytes += maxRequestBytes
			}
		}
		if e.LimitExceeded() {
			return ""
		}
		b.WriteString(part)
	}
	return b.String()
}
