package model

import "strings"

// Text is text with variables, such as "https://$host$request_uri". Their names are those of nginx.
type Text []TextPart

// TextPart is a variable, or a literal if Variable is empty.
type TextPart struct{ Literal, Variable string }

func (t Text) String() string {
	var b strings.Builder
	for _, p := range t {
		if b.WriteString(p.Literal); p.Variable != "" {
			b.WriteString("${" + p.Variable + "}")
		}
	}
	return b.String()
}

// How many bytes the values of variables may have: in one text, and in all texts of an Expansion.
const (
	maxInText      = 64 << 10
	maxInExpansion = 256 << 10
)

// Expansion gives texts the values of their variables, for one request. It is the only way to do so, because a tenant
// can repeat a variable whose value a client chooses. The zero value is ready.
type Expansion struct{ size int }

// Exceeded reports whether the values were too long. Some texts are empty then, so the request must not go on.
func (e *Expansion) Exceeded() bool { return e.size > maxInExpansion }

// Of returns a text with the values of its variables.
func (e *Expansion) Of(t Text, value func(variable string) string) string {
	if len(t) == 1 && t[0].Variable == "" {
		return t[0].Literal
	}
	var b strings.Builder
	size := 0
	for _, p := range t {
		part := p.Literal
		if p.Variable != "" && !e.Exceeded() {
			part = value(p.Variable)
			if size, e.size = size+len(part), e.size+len(part); size > maxInText {
				e.size += maxInExpansion
			}
		}
		if e.Exceeded() {
			return ""
		}
		b.WriteString(part)
	}
	return b.String()
}
