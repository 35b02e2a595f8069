package model

import (
	"fmt"
	"slices"
)

// Finding is something that a user should know about the object or the answer that has it. The code that makes a
// decision makes its Finding. Other code decides by Code, Cause and Shared, and never by Text. It is comparable.
type Finding struct {
	Code  Code
	Cause ObjectRef // such as the missing Service or the older Ingress; may be zero
	// Shared says that the program which minato replaces has the same result. It is false unless the maker knows better,
	// so a new problem counts as a difference.
	Shared bool
	Text   string
	Fix    string // the change that most likely removes it; may be empty
}

// FormatText makes the text of every Finding. A test replaces it, to prove that no decision depends on a wording.
var FormatText = fmt.Sprintf

// Findingf returns a Finding with this code.
func (c Code) Findingf(format string, args ...any) Finding {
	if false {
		_ = fmt.Sprintf(format, args...) // lets go vet check the callers
	}
	return Finding{Code: c, Text: FormatText(format, args...)}
}

// Finding returns a Finding with this code, a text and a fix. It is the zero value if the text is empty.
func (c Code) Finding(text, fix string) Finding {
	if text == "" {
		return Finding{}
	}
	return c.Findingf("%s", text).Fixf("%s", fix)
}

// Sharedf returns a Finding that is Shared.
func (c Code) Sharedf(format string, args ...any) Finding {
	return c.Findingf(format, args...).SharedIf(true)
}

// Findings returns a Finding with this code for each text.
func (c Code) Findings(texts ...string) (findings Findings) {
	for _, text := range texts {
		findings = append(findings, c.Findingf("%s", text))
	}
	return findings
}

// SharedIf sets Shared.
func (f Finding) SharedIf(shared bool) Finding {
	f.Shared = shared
	return f
}

// Fixf sets Fix.
func (f Finding) Fixf(format string, args ...any) Finding {
	f.Fix = fmt.Sprintf(format, args...)
	return f
}

// CausedBy sets Cause.
func (f Finding) CausedBy(kind string, name ObjectName) Finding {
	f.Cause = ObjectRef{Kind: kind, ObjectName: name}
	return f
}

// Is reports whether f has a code. f may be nil.
func (f *Finding) Is(c Code) bool { return f != nil && f.Code == c }

// OrZero returns the zero value for nil.
func (f *Finding) OrZero() Finding {
	if f == nil {
		return Finding{}
	}
	return *f
}

// String says what happened, and then what to do.
func (f Finding) String() string { return f.Text + PrefixIfNotEmpty("; ", f.Fix) }

// MarshalText leaves only the sentence, because the released JSON has lists of sentences.
func (f Finding) MarshalText() ([]byte, error) { return []byte(f.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (f *Finding) UnmarshalText(text []byte) error {
	*f = Finding{Text: string(text)}
	return nil
}

// Findings is a list that snapshots may share.
type Findings []Finding

// Add appends the findings that the list lacks. It leaves a shared list unchanged.
func (fs *Findings) Add(findings ...Finding) {
	*fs = slices.Clip(*fs)
	for _, f := range findings {
		if !slices.Contains(*fs, f) {
			*fs = append(*fs, f)
		}
	}
}

// Has reports whether one of the findings has a code.
func (fs Findings) Has(c Code) bool {
	return slices.ContainsFunc(fs, func(f Finding) bool { return f.Code == c })
}

// Texts returns the sentences.
func (fs Findings) Texts() (texts []string) {
	for _, f := range fs {
		texts = append(texts, f.String())
	}
	return texts
}

// KindAnnotation is the kind of a Cause that is one of minato's own annotations. Its name is the key.
const KindAnnotation = "annotation"

// KindCanaryBehavior is the kind of a Cause that is the annotation affinity-canary-behavior on a main Ingress.
const KindCanaryBehavior = "affinity-canary-behavior"
