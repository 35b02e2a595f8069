package remote

import (
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// addPodMistakes adds the mistakes in the workloads' own settings to a report, as advisory findings or as notes.
func (m *manifestCluster) addPodMistakes(r *check.Report) {
	unprobed := map[model.ObjectName]bool{}
	for _, f := range r.Findings {
		if f.Code == model.PortUnprobed {
			unprobed[f.Object().ObjectName] = true
		}
	}

	for _, mistake := range slices.Concat(m.set.PodMistakes(), m.set.UnusableSettings()) {
		isReported := slices.ContainsFunc(mistake.Services, func(name model.ObjectName) bool { return unprobed[name] })
		if mistake.Code == model.ProbePortMissing && isReported {
			continue
		}

		entry := check.Entry{
			Severity:   check.Doubtful,
			Code:       mistake.Code,
			Kind:       mistake.Object.Kind,
			Namespace:  mistake.Object.Namespace,
			Name:       mistake.Object.Name,
			Field:      mistake.Field,
			Reason:     mistake.Text,
			Advice:     []string{mistake.Fix},
			IsAdvisory: true,
		}
		setPosition(&entry, mistake.Position)

		switch {
		case mistake.Evidence == manifest.Possible:
			entry.Severity = check.Note
			r.Notes = append(r.Notes, entry)
			continue
		case mistake.Evidence == manifest.Certain && m.set.MissingValuesNote(mistake.Object) == "":
			entry.Severity = check.Broken
		}
		r.Findings = append(r.Findings, entry)
	}
}

// explainUnmatchedSelector explains why a finding about a Service without pods is not certain. It returns the zero
// Finding for other findings, and if the files show the mistake.
func (m *manifestCluster) explainUnmatchedSelector(code model.Code, cause model.ObjectRef) model.Finding {
	if code.Doc().DependsOnUnread&model.UnreadBackends == 0 {
		return model.Finding{}
	}
	return m.set.ExplainUnmatchedSelector(cause)
}
