package check

import "minato/internal/text/redact"

// Redact hides the credentials in all texts of the report. A manifest may have a URL even as the name of an object.
// Names then no longer identify objects, so call it only before printing.
func (r *Report) Redact() {
	hide := func(texts ...*string) {
		for _, text := range texts {
			*text = redact.Text(*text)
		}
	}

	for _, entries := range [][]Entry{r.Findings, r.Notes, r.Invalid, r.Ignored} {
		for i := range entries {
			e := &entries[i]
			hide(&e.Kind, &e.Namespace, &e.Name, &e.Field, &e.Setting, &e.Reason)
			e.Advice = redact.Texts(e.Advice)
		}
	}
	for _, c := range r.Calls {
		hide(&c.Namespace, &c.Name, &c.Setting, &c.ConfigMap, &c.Service, &c.Cause)
	}

	r.Errors = redact.Texts(r.Errors)
	r.NotChecked = redact.Texts(r.NotChecked)
	if r.Base != nil {
		for i, pair := range r.Base.Pairs {
			r.Base.Pairs[i].From = redact.Texts(pair.From)
			r.Base.Pairs[i].To = redact.Texts(pair.To)
		}
	}
}
