package explain

import (
	"cmp"
	"slices"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Diagnosis returns the root cause of the failure or the doubt, with its fix.
func (r *Result) Diagnosis() model.Finding {
	return model.Finding{Code: r.Code, Cause: r.ObjectAtFault, Text: r.Cause, Fix: r.Fix}
}

// SetDiagnosis replaces the diagnosis.
func (r *Result) SetDiagnosis(d model.Finding) {
	r.Code = d.Code
	r.ObjectAtFault = d.Cause
	r.Cause = d.Text
	r.Fix = d.Fix
}

// SetRootCause records the root cause of the verdict that was just set, for a verdict whose reason is only a symptom.
// Only the first root cause is kept. Empty fields of cause are filled in from the verdict, here or in Finalize.
func (r *Result) SetRootCause(cause model.Finding) {
	if r.Cause == "" && r.Fix == "" {
		cause.Code = cmp.Or(cause.Code, r.Code)
		cause.Cause = cmp.Or(cause.Cause, r.ObjectAtFault)
		r.SetDiagnosis(cause)
	}
}

// AddDoubt records evidence that a connection may fail although its verdict is "delivered". The doubt's fix and
// moreAdvice are appended to Advice. Only the first doubt is kept.
func (r *Result) AddDoubt(doubt model.Finding, moreAdvice ...string) {
	if doubt.Fix != "" {
		r.Advice = append(r.Advice, doubt.Fix)
	}
	r.Advice = append(r.Advice, moreAdvice...)
	doubt.Fix = cmp.Or(doubt.Fix, cmp.Or(moreAdvice...))
	r.AddDoubtWithoutAdvice(doubt)
}

// AddDoubtWithoutAdvice is like AddDoubt, but leaves Advice unchanged. Use it when the fix is too obvious to list.
func (r *Result) AddDoubtWithoutAdvice(doubt model.Finding) {
	if r.Doubt != "" || doubt.Text == "" {
		return
	}
	r.Doubt = doubt.Text
	if !r.Fails() {
		r.SetDiagnosis(doubt)
	}
}

// Fails reports whether the verdict is known, and is a failure.
func (r *Result) Fails() bool { return r.Verdict != "" && r.Verdict != Delivered }

// RecordMissingFact records a missing fact that could change the verdict. The finding's fix tells the user how to check
// it. Only the first one is kept.
func (r *Result) RecordMissingFact(unknown model.Finding) {
	r.MissingFact = cmp.Or(r.MissingFact, unknown)
}

// ClearMissingFact clears r.MissingFact once a probe has shown the real verdict. If the verdict is "delivered", the
// text stays in r.Doubt, because the missing fact may explain why some probes failed.
func (r *Result) ClearMissingFact() {
	if r.Fix == r.MissingFact.Fix {
		r.Fix = ""
	}
	if r.Fails() && r.Doubt == r.MissingFact.Text {
		r.Doubt = ""
	}
	r.MissingFact = model.Finding{}
}

// Finalize fills in Certain and the missing parts of the diagnosis. For a failure, Cause defaults to Reason, and Fix to
// the first advice added after the verdict was set. Every result passes through Finalize, so it also redacts
// credentials.
func (r *Result) Finalize() {
	// Report a missing fact as the doubt, in place of any other.
	r.AddDoubtWithoutAdvice(r.MissingFact)
	r.Doubt = cmp.Or(r.MissingFact.Text, r.Doubt)
	r.Certain = r.Doubt == ""

	switch {
	case r.Fails():
		verdictAdvice := r.Advice[min(r.adviceCountAtVerdict, len(r.Advice)):]
		r.Cause = cmp.Or(r.Cause, r.Reason)
		r.Fix = cmp.Or(r.Fix, cmp.Or(verdictAdvice...), cmp.Or(r.Advice...))
	case r.Doubt != "":
		r.Cause = cmp.Or(r.Cause, r.Doubt)
		r.Fix = cmp.Or(r.Fix, cmp.Or(r.Advice...))
	default:
		r.SetDiagnosis(model.Finding{})
	}

	r.redactCredentials()
}

// redactCredentials removes passwords from every text that may quote a URL. It skips r.Target, because a probe needs
// the real URL.
func (r *Result) redactCredentials() {
	r.To = redact.URL(r.To)
	r.Notes = redact.Texts(r.Notes)
	r.Advice = redact.Texts(r.Advice)

	texts := []*string{&r.Reason, &r.Doubt, &r.Cause, &r.Fix, &r.MissingFact.Text, &r.MissingFact.Fix}
	r.NotChecked = slices.Clone(r.NotChecked)
	for i := range r.NotChecked {
		texts = append(texts, &r.NotChecked[i].Text, &r.NotChecked[i].Fix)
	}

	if r.HTTP != nil {
		r.HTTP.UnusedRules = redact.Texts(r.HTTP.UnusedRules)
		texts = append(texts, &r.HTTP.Route)
	}
	if r.Gateway != nil {
		r.Gateway.RedirectLocation = redact.URL(r.Gateway.RedirectLocation)
		r.Gateway.ReportedConditions = redact.Texts(r.Gateway.ReportedConditions)
	}

	for _, text := range texts {
		*text = redact.Text(*text)
	}
}

// ServiceRef returns a reference to a Service, for use as the Cause of a finding.
func ServiceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}
