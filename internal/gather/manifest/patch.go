package manifest

// looksLikePatch reports whether a workload has neither a selector nor labels for its pods. A complete workload has
// both, so this one is probably a patch that a script or `kubectl patch` applies. It is false for a file that the user
// named, and for a chart.
func (o *object) looksLikePatch() bool {
	w := o.workload
	if w == nil || w.templatePath == "" || o.kind == "Job" || o.kind == "CronJob" || o.doc.Chart != nil {
		return false
	}
	return wasDiscovered(o.doc) && len(w.spec.Selector) == 0 && len(w.template.Labels) == 0
}
