package model

// NamedObject is any API object with a namespace and a name.
type NamedObject interface {
	GetNamespace() string
	GetName() string
}

// NameOf returns the name of an API object.
func NameOf(o NamedObject) ObjectName {
	return ObjectName{Namespace: o.GetNamespace(), Name: o.GetName()}
}

// PortNumber converts a port number from the API to uint16, and reports whether it is in the valid range.
func PortNumber(n int32) (uint16, bool) { return uint16(n), n >= 1 && n <= 65535 }

// Warnings collects findings about unusable parts of an object. After the first MaxWarnings, it only counts them.
type Warnings struct {
	findings     Findings
	omittedCount int
}

// MaxWarnings is the maximum number of findings that Warnings keeps for one object.
const MaxWarnings = 10

// Addf adds a finding about an invalid value.
func (w *Warnings) Addf(format string, args ...any) { w.Add(ValueInvalid.Findingf(format, args...)) }

// Add records findings. Those beyond MaxWarnings are only counted.
func (w *Warnings) Add(findings ...Finding) {
	kept := min(len(findings), MaxWarnings-len(w.findings))
	w.findings = append(w.findings, findings[:kept]...)
	w.omittedCount += len(findings) - kept
}

// All returns the recorded findings. If some were omitted, a final finding says how many.
func (w *Warnings) All() Findings {
	if w.omittedCount > 0 {
		return append(w.findings, ValueInvalid.Findingf("and %d more", w.omittedCount))
	}
	return w.findings
}
