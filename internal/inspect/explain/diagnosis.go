package explain

import (
	"cmp"
	"slices"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Diagnosis returns the root cause of the failure or the doubt, with its fix.
func (r *Result) Diagnosis() model.Finding {
	return model.Finding{Code: r.Code, Cause: r.Object, Text: r.Cause, Fix: r.Fix}
}

// SetDiagnosis replaces the diagnosis.
func (r *Result) SetDiagnosis(d model.Finding) {
	r.Code = d.Code
	r.Object = d.Cause
	r.Cause = d.Text
	r.Fix = d.Fix
}

// SetRootCause names the root cause behind the verdict that was just set, if its reason is only a symptom. The first
// diagnosis stays. Without a code, d keeps that of the verdict; an empty text or fix is left to Settle.
func (r *Result) SetRootCause(cause model.Finding) {
	if r.Cause == "" && r.Fix == "" {
		cause.Code = cmp.Or(cause.Code, r.Code)
		cause.Cause = cmp.Or(cause.Cause, r.Object)
		r.SetDiagnosis(cause)
	}
}

// AddDoubt records a sign that a delivered connection fails all the same. Its fix becomes advice, followed by more. The
// first doubt stays.
func (r *Result) AddDoubt(doubt model.Finding, moreAdvice ...string) {
	if doubt.Fix != "" {
		r.Advice = append(r.Advice, doubt.Fix)
	}
	r.Advice = append(r.Advice, moreAdvice...)
	doubt.Fix = cmp.Or(doubt.Fix, cmp.Or(moreAdvice...))
	r.AddDoubtWithoutAdvice(doubt)
}

// AddDoubtWithoutAdvice is Suspect for a doubt whose fix is too plain to be listed as advice.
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

// RecordUnknown records something unknown that could change the verdict. Its fix says how to find out. The first one
// stays.
func (r *Result) RecordUnknown(unknown model.Finding) { r.Unknown = cmp.Or(r.Unknown, unknown) }

// ClearUnknown is for a verdict that a real connection has shown. The gap of a delivered connection stays its doubt,
// because it may be the cause of a failure that the probe has found.
func (r *Result) ClearUnknown() {
	if r.Fix == r.Unknown.Fix {
		r.Fix = ""
	}
	if r.Fails() && r.Doubt == r.Unknown.Text {
		r.Doubt = ""
	}
	r.Unknown = model.Finding{}
}

// Finalize completes the diagnosis and Certain. A failure that has blamed nothing else has its cause in the reason, and
// its cure in the first advice that was given with it. Every answer ends here, so Settle also hides credentials.
func (r *Result) Finalize() {
	r.AddDoubtWithoutAdvice(r.Unknown)
	r.Doubt = cmp.Or(r.Unknown.Text, r.Doubt)
	r.Certain = r.Doubt == ""
	switch {
	case r.Fails():
		verdictAdvice := r.Advice[min(r.adviceBeforeVerdict, len(r.Advice)):]
		r.Cause = cmp.Or(r.Cause, r.Reason)
		r.Fix = cmp.Or(r.Fix, cmp.Or(verdictAdvice...), cmp.Or(r.Advice...))
	case r.Doubt != "":
		r.Cause = cmp.Or(r.Cause, r.Doubt)
		r.Fix = cmp.Or(r.Fix, cmp.Or(r.Advice...))
	default:
		r.SetDiagnosis(model.Finding{})
	}
	r.hideCredentials()
}

// hideCredentials covers the texts that may quote a URL. Asked keeps the real URL, which a probe sends.
func (r *Result) hideCredentials() {
	r.To = redact.URL(r.To)
	r.Notes, r.Advice = redact.Texts(r.Notes), redact.Texts(r.Advice)

	texts := []*string{&r.Reason, &r.Doubt, &r.Cause, &r.Fix, &r.Unknown.Text, &r.Unknown.Fix}
	r.NotChecked = slices.Clone(r.NotChecked)
	for i := range r.NotChecked {
		texts = append(texts, &r.NotChecked[i].Text, &r.NotChecked[i].Fix)
	}

	if r.HTTP != nil {
		r.HTTP.UnusedRules = redact.Texts(r.HTTP.UnusedRules)
		texts = append(texts, &r.HTTP.Route)
	}
	if r.Gateway != nil {
		r.Gateway.Location = redact.URL(r.Gateway.Location)
		r.Gateway.ReportedConditions = redact.Texts(r.Gateway.ReportedConditions)
	}

	for _, text := range texts {
		*text = redact.Text(*text)
	}
}

// ServiceRef returns a Service as the Cause of a finding.
func ServiceRef(n model.ServiceName) model.ObjectRef {
	return model.ObjectRef{Kind: "Service", ObjectName: n}
}
