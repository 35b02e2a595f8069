package model

// NamedObject is any API object.
type NamedObject interface {
	GetNamespace() string
	GetName() string
}

// NameOf returns the name of an API object.
func NameOf(o NamedObject) ObjectName {
	return ObjectName{Namespace: o.GetNamespace(), Name: o.GetName()}
}

// PortNumber converts a port of the API, and reports whether it is valid.
func PortNumber(n int32) (uint16, bool) { return uint16(n), n >= 1 && n <= 65535 }

// Warnings collects findings about unusable parts of an object. After the first MaxWarnings, it only counts them.
type Warnings struct {
	findings Findings
	omitted  int
}

// MaxWarnings bounds the messages about one object.
const MaxWarnings = 10

// Addf adds a finding about an invalid value.
func (w *Warnings) Addf(format string, args ...any) { w.Add(ValueInvalid.Findingf(format, args...)) }

// Add adds findings.
func (w *Warnings) Add(all ...Finding) {
	n := min(len(all), MaxWarnings-len(w.findings))
	w.findings = append(w.findings, all[:n]...)
	w.omitted = w.omitted + len(all) - n
}

// All returns the findings, with one for those that were only counted.
func (w *Warnings) All() Findings {
	if w.omitted > 0 {
		return append(w.findings, ValueInvalid.Findingf("and %d more", w.omitted))
	}
	return w.findings
}
