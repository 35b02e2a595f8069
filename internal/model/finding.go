package model

import (
	"fmt"
	"slices"
)

// Finding is a problem or warning to show to the user. Code that needs to react to a Finding may check Code, Cause and
// Shared, but must never parse Text. Findings can be compared with ==.
type Finding struct {
	Code  Code
	Cause ObjectRef // for example the missing Service or the older Ingress; may be zero
	// AlsoInReplaced is true if the software that minato replaces, such as ingress-nginx, has the same problem. If it is
	// false, the problem counts as a difference that migrating would introduce.
	AlsoInReplaced bool
	Text           string
	Fix            string // the change that most likely resolves the problem; may be empty
}

// FormatText formats the text of every Finding. A test replaces it to prove that no decision depends on the wording.
var FormatText = fmt.Sprintf

// Findingf returns a Finding with code c and a formatted text.
func (c Code) Findingf(format string, args ...any) Finding {
	if false {
		_ = fmt.Sprintf(format, args...) // lets go vet check the callers
	}
	return Finding{Code: c, Text: FormatText(format, args...)}
}

// Finding returns a Finding with code c and the given text and fix. If text is empty, it returns the zero Finding.
func (c Code) Finding(text, fix string) Finding {
	if text == "" {
		return Finding{}
	}
	return c.Findingf("%s", text).Fixf("%s", fix)
}

// Sharedf is like Findingf, for a problem that the software which minato replaces has too.
func (c Code) Sharedf(format string, args ...any) Finding {
	return c.Findingf(format, args...).AlsoInReplacedIf(true)
}

// Findings returns one Finding with code c for each text.
func (c Code) Findings(texts ...string) (findings Findings) {
	for _, text := range texts {
		findings = append(findings, c.Findingf("%s", text))
	}
	return findings
}

// AlsoInReplacedIf returns a copy of f with AlsoInReplaced set to the given value.
func (f Finding) AlsoInReplacedIf(shared bool) Finding {
	f.AlsoInReplaced = shared
	return f
}

// Fixf returns a copy of f with a formatted Fix.
func (f Finding) Fixf(format string, args ...any) Finding {
	f.Fix = fmt.Sprintf(format, args...)
	return f
}

// CausedBy returns a copy of f whose Cause is the named object.
func (f Finding) CausedBy(kind string, name ObjectName) Finding {
	f.Cause = ObjectRef{Kind: kind, ObjectName: name}
	return f
}

// Is reports whether f has code c. f may be nil.
func (f *Finding) Is(c Code) bool { return f != nil && f.Code == c }

// OrZero returns *f, or the zero Finding if f is nil.
func (f *Finding) OrZero() Finding {
	if f == nil {
		return Finding{}
	}
	return *f
}

// String returns the text, followed by the fix if there is one.
func (f Finding) String() string { return f.Text + PrefixIfNotEmpty("; ", f.Fix) }

// MarshalText encodes the Finding as a plain string, to stay compatible with the JSON output of earlier releases.
func (f Finding) MarshalText() ([]byte, error) { return []byte(f.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (f *Finding) UnmarshalText(text []byte) error {
	*f = Finding{Text: string(text)}
	return nil
}

// Findings is a list of findings. Several snapshots may share one list.
type Findings []Finding

// Add appends the findings that are not yet in the list. It never writes to the old backing array, which may be shared.
func (fs *Findings) Add(findings ...Finding) {
	*fs = slices.Clip(*fs)
	for _, f := range findings {
		if !slices.Contains(*fs, f) {
			*fs = append(*fs, f)
		}
	}
}

// Has reports whether any of the findings has code c.
func (fs Findings) Has(c Code) bool {
	return slices.ContainsFunc(fs, func(f Finding) bool { return f.Code == c })
}

// Texts returns the message of each finding, including its fix.
func (fs Findings) Texts() (texts []string) {
	for _, f := range fs {
		texts = append(texts, f.String())
	}
	return texts
}

// KindAnnotation is used as Finding.Cause.Kind if the cause is one of minato's annotations. Cause.Name is then the
// annotation key.
const KindAnnotation = "annotation"

// KindCanaryBehavior is used as Finding.Cause.Kind if the cause is the annotation affinity-canary-behavior on a
// canary's main Ingress.
const KindCanaryBehavior = "affinity-canary-behavior"
