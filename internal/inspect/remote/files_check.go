package remote

import (
	"cmp"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain/calls"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// check lists the broken Services, Ingresses, Gateways and routes in the files. A missing object is not reported if
// something outside the files probably creates it. Invalid manifests are listed only in Invalid; Report.Merge later
// adds them to Errors.
func (m *manifestCluster) check() check.Report {
	r := check.Run(m.cluster.World, "")
	m.cluster.reportUnreadResources(&r, "")

	unknownPorts := m.noteUncheckableServices(&r)
	partlyChecked := m.reviseFindings(&r, unknownPorts)

	for g := range m.cluster.World.Snapshot.GatewayAPI.Gateways.Values() {
		if !m.cluster.World.Assumptions[g.Ref].Synthesized && !m.set.Has(g.Ref.Kind, g.Ref.Namespace, g.Ref.Name) {
			r.Gateways-- // the Gateway is defined in other files, and is counted with those
		}
	}

	r.Findings = slices.Concat(r.Findings, m.checkMissingGateways(partlyChecked), m.checkMissingClasses())
	r.NotChecked = append(r.NotChecked, m.set.IgnoredInput()...)
	r.NumPartlyChecked = len(partlyChecked)
	r.NumNotRendered = m.set.UnrenderedCount()

	m.addPodMistakes(&r)
	m.addManifestProblems(&r)
	m.finalizeReport(&r)
	return r
}

// noteUncheckableServices lists in r what the files do not reveal about each Service, and subtracts the Services that
// are not in the files from r.Services. It returns the uncheckable target ports, keyed by "NAMESPACE/NAME FIELD".
func (m *manifestCluster) noteUncheckableServices(r *check.Report) map[string]bool {
	unknownPorts := map[string]bool{}
	for s := range m.cluster.World.Snapshot.Services() {
		if !m.set.Has("Service", s.Name.Namespace, s.Name.Name) {
			r.Services--
			continue
		}
		if m.allBackendsScaledToZero(s) {
			r.NotChecked = append(r.NotChecked, fmt.Sprintf("whether something starts the pods of Service %s, whose "+
				"workload has `replicas: 0`", s.Name))
		}

		for i, p := range s.Ports {
			if why := m.set.UnknownPortReason(s.Name.Namespace, s.Name.Name, i); why != "" {
				unknownPorts[fmt.Sprintf("%s spec.ports[%d].targetPort", s.Name, i)] = true
				r.NotChecked = append(r.NotChecked,
					fmt.Sprintf("port %d/%s of Service %s: %s", p.Port, p.Protocol, s.Name, why))
			}
		}
	}
	return unknownPorts
}

// reviseFindings drops or downgrades the findings of r that may be caused only by incomplete files. It returns the
// objects that could be checked only in part.
func (m *manifestCluster) reviseFindings(r *check.Report, unknownPorts map[string]bool) map[model.ObjectRef]bool {
	findings := r.Findings
	r.Findings = nil

	partlyChecked := map[model.ObjectRef]bool{}
	for _, entry := range findings {
		subject, reason := m.uncertaintyReason(entry)
		isPolicyFinding := entry.Code == model.PolicyBlocks || entry.Code == model.PolicyPeerMissing
		switch {
		case !m.set.Has(entry.Kind, entry.Namespace, entry.Name): // drop findings about objects that are not in these files
		case entry.Code == model.PortUndeclared && unknownPorts[entry.Namespace+"/"+entry.Name+" "+entry.Field]:
			partlyChecked[entry.Object()] = true
		case reason != "" && entry.Code == model.BackendMissing && m.suggestReference(entry) != "":
			// The backend may exist outside the files, but a similar name in the files suggests a typo.
			entry.Severity = check.Doubtful
			entry.Advice = []string{"did you mean " + m.suggestReference(entry) + "?"}
			r.Findings = append(r.Findings, entry)
		case reason != "" && entry.Code == model.BackendMissing && m.suggestDespitePermission(entry) != "":
			entry.Severity = check.Doubtful
			entry.IsAdvisory = true
			entry.Advice = []string{"did you mean " + m.suggestDespitePermission(entry) + "?"}
			r.Findings = append(r.Findings, entry)
		case reason != "": // something outside the files may remove the cause
			partlyChecked[entry.Object()] = true
			if text := subject + ": " + reason; !slices.Contains(r.NotChecked, text) {
				r.NotChecked = append(r.NotChecked, text)
			}
		case entry.Kind == "Service" && isPolicyFinding && m.set.IsChartDefault(entry.Object().ObjectName, entry.Field):
			// A chart's NetworkPolicy often blocks the ports of disabled features on purpose, so this is only a note.
			entry.Severity = check.Note
			r.Notes = append(r.Notes, entry)
		case entry.LacksEvidence:
			entry.Severity = check.Note
			r.Notes = append(r.Notes, entry)
		default:
			if why := m.explainUnmatchedSelector(entry.Code, entry.Cause); why.Text != "" {
				entry.Severity = check.Doubtful
				entry.Advice = append(entry.Advice, why.Text)
			}
			if entry.Kind == "Service" {
				entry.Advice = append(entry.Advice, m.set.PodTemplatePositions(entry.Namespace, entry.Name)...)
			}
			// A chart that was rendered without some of its values may be correct in the real cluster.
			note := cmp.Or(m.set.MissingValuesNote(entry.Object()), m.set.MissingValuesNote(entry.Cause))
			if note != "" {
				entry.Severity = check.Doubtful
				entry.Advice = append(entry.Advice, note)
			}
			r.Findings = append(r.Findings, entry)
		}
	}
	return partlyChecked
}

// checkCalls checks the addresses that the workloads in the files are configured to call.
func (m *manifestCluster) checkCalls() (r check.Report) {
	calls.AddToReport(m.cluster.World, "", m.markUncertainIfFilesIncomplete, &r)
	for _, c := range r.Calls {
		c.Position = m.set.LocateSetting(c.Pod, c.SettingRef).String()
	}
	m.finalizeReport(&r)
	return r
}

func setPosition(entry *check.Entry, p manifest.Position) {
	entry.Position = p.String()
	if p.File != "stdin" {
		entry.File = filepath.ToSlash(p.File)
		entry.Line = p.Line
	}
}

// addManifestProblems adds the errors and warnings of the files to a report. It omits the warnings that have no code.
func (m *manifestCluster) addManifestProblems(r *check.Report) {
	for _, p := range m.set.Problems {
		entry := check.Entry{
			Code:      cmp.Or(p.Code, model.ManifestInvalid),
			Kind:      p.Object.Kind,
			Namespace: p.Object.Namespace,
			Name:      p.Object.Name,
			Field:     p.Field,
			Reason:    p.Reason,
		}

		add := func(all *[]check.Entry, s check.Severity) {
			entry.Severity = s
			setPosition(&entry, p.Position)
			*all = append(*all, entry)
		}

		switch {
		case !p.Warning:
			add(&r.Invalid, check.Invalid)
		case p.Harmless:
			add(&r.Notes, check.Note)
		case p.Code != "":
			add(&r.Findings, check.Doubtful)
		}
	}
}

// finalizeReport adds file positions to the findings, applies the ignore annotations, and turns placeholders back into
// the original variables.
func (m *manifestCluster) finalizeReport(r *check.Report) {
	for _, entries := range [][]check.Entry{r.Findings, r.Notes} {
		for i, entry := range entries {
			if c := entry.Call; c != nil {
				setPosition(&entries[i], m.set.LocateSetting(c.Pod, c.SettingRef))
			} else if entry.Position == "" {
				setPosition(&entries[i], m.set.Locate(entry.Kind, entry.Namespace, entry.Name, entry.Field))
			}
		}
	}

	r.IgnoreAnnotated(func(o model.ObjectRef) string { return m.set.Annotations(o)[model.IgnoreAnnotation] })

	restore := m.set.Placeholders.Restore
	restoreAll := func(texts []string) {
		for i, text := range texts {
			texts[i] = restore(text)
		}
	}

	for _, entries := range [][]check.Entry{r.Invalid, r.Findings, r.Notes, r.Ignored} {
		for i := range entries {
			entry := &entries[i]
			entry.Namespace = restore(entry.Namespace)
			entry.Name = restore(entry.Name)
			entry.Reason = restore(entry.Reason)
			restoreAll(entry.Advice)
		}
	}

	for _, c := range r.Calls {
		c.Namespace = restore(c.Namespace)
		c.Name = restore(c.Name)
		c.To = restore(c.To)
		c.Cause = restore(c.Cause)
	}
	restoreAll(r.NotChecked)
}

func (m *manifestCluster) allBackendsScaledToZero(s *model.Service) (hasBackends bool) {
	for b := range s.AllBackends() {
		hasBackends = true
		if !m.isScaledToZero(b.Pod) {
			return false
		}
	}
	return hasBackends
}

// uncertaintyReason explains why a finding may be wrong because of something outside the files. It returns the thing
// that could not be checked, and the reason. The reason is empty if the finding is a real mistake.
func (m *manifestCluster) uncertaintyReason(entry check.Entry) (what, why string) {
	if why := m.set.Placeholders.UncertaintyReason(entry.Object(), entry.Field, entry.Code, entry.Cause); why != "" {
		return fmt.Sprintf("%s of %s", entry.Field, entry.Object()), why
	}
	if entry.Field == "spec.externalName" {
		return fmt.Sprintf("Service %s/%s, whose externalName is an address", entry.Namespace, entry.Name),
			m.externalNameProxyReason(model.ServiceName{Namespace: entry.Namespace, Name: entry.Name})
	}

	// The missing object may exist outside the files. How to describe it depends on its kind.
	what, missingReason := m.describeMissingObjects(entry.Code, entry.Cause)
	switch kinds := entry.Code.Doc().DependsOnUnread; {
	case kinds&(model.UnreadPolicies|model.UnreadClients) != 0:
		what = fmt.Sprintf("%s: %s", entry.Object(), entry.Reason)
	case kinds&(model.UnreadServices|model.UnreadMiddlewares) != 0:
		what = fmt.Sprintf("%s, which %s %s uses", what, entry.Kind, entry.Name)
	}
	return what, missingReason.Text
}

// externalNameProxyReason explains why an ExternalName Service that holds an IP address may still work, or returns "".
// ingress-nginx and Traefik read the address from the Service, without DNS.
func (m *manifestCluster) externalNameProxyReason(name model.ServiceName) string {
	route := m.set.Routes.RouteToService(name.Namespace, name.Name)
	if _, err := netip.ParseAddr(m.cluster.World.Snapshot.Service(name).ExternalName); err != nil || route == "" {
		return ""
	}
	return "pods cannot resolve its name, but the controller of " + route + " may connect to the address"
}
