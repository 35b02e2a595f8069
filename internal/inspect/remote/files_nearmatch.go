package remote

import (
	"fmt"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// suggestReference returns an existing object whose name resembles the missing one in a finding, or "".
func (m *manifestCluster) suggestReference(entry check.Entry) string {
	if m.set.Placeholders.UncertaintyReason(entry.Object(), entry.Field, entry.Code, entry.Cause) != "" {
		return ""
	}
	return m.set.Unrendered.SuggestName(entry.Cause)
}

// suggestDespitePermission is like suggestReference, for a Service that a workload merely has the permission to create.
func (m *manifestCluster) suggestDespitePermission(entry check.Entry) string {
	if m.set.Placeholders.UncertaintyReason(entry.Object(), entry.Field, entry.Code, entry.Cause) != "" {
		return ""
	}
	return m.set.Unrendered.SuggestNameDespitePermission(entry.Cause)
}

// checkMissingGateways looks for routes whose Gateway is not in the files, and adds them to partlyChecked. It returns a
// finding only if the Gateway's name looks like a typo.
func (m *manifestCluster) checkMissingGateways(partlyChecked map[model.ObjectRef]bool) (findings []check.Entry) {
	for route := range m.cluster.World.Snapshot.GatewayAPI.Routes.Values() {
		for i, p := range route.Parents {
			if !m.cluster.World.Assumptions[p.Ref.ObjectRef].Synthesized {
				continue
			}

			partlyChecked[route.Ref] = true
			entry := check.Entry{
				Severity:  check.Doubtful,
				Code:      model.RouteDetached,
				Kind:      route.Ref.Kind,
				Namespace: route.Ref.Namespace,
				Name:      route.Ref.Name,
				Field:     fmt.Sprintf("spec.parentRefs[%d]", i),
				Reason:    "the files have no " + p.Ref.ObjectRef.String(),
				Cause:     p.Ref.ObjectRef,
			}
			if suggestion := m.suggestReference(entry); suggestion != "" {
				entry.Advice = []string{"did you mean " + suggestion + "?"}
				findings = append(findings, entry)
			}
		}
	}
	return findings
}

// checkMissingClasses reports an Ingress whose class is neither defined in the files nor used by another Ingress.
func (m *manifestCluster) checkMissingClasses() (findings []check.Entry) {
	// Check each class once, and skip Ingresses without a class.
	checked := map[string]bool{"": true}
	for i := range m.cluster.World.Snapshot.Ingresses() {
		if checked[i.Class] || !i.TakenOver {
			continue
		}

		checked[i.Class] = true
		if known := m.set.Unrendered.SuggestClasses(i.Class); len(known) > 0 {
			findings = append(findings, check.Entry{
				Severity:  check.Doubtful,
				Code:      model.ClassUnserved,
				Kind:      "Ingress",
				Namespace: i.Name.Namespace,
				Name:      i.Name.Name,
				Field:     "spec.ingressClassName",
				Reason:    fmt.Sprintf("the files have no IngressClass %q, and no other Ingress names it", i.Class),
				Advice:    []string{"set spec.ingressClassName to " + strings.Join(known, " or ")},
			})
		}
	}
	return findings
}
