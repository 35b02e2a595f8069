package podlookup

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"minato/internal/model"
	"minato/internal/source/kube"
)

// WarningEvents returns the Warning Events about an object, only the newest for each reason. Each is one line that also
// names the reporting component.
func (p *Lookup) WarningEvents(kind string, name model.ObjectName) (texts []string) {
	seen := map[string]bool{}
	for _, e := range p.listWarningEvents(kind, name) {
		if !seen[e.Reason] {
			seen[e.Reason] = true
			author := cmp.Or(e.Source.Component, e.ReportingController, "a controller")
			texts = append(texts, kube.FirstLine(author+" has reported "+e.Reason+": "+strings.TrimSpace(e.Message)))
		}
	}
	return texts
}

// BackendFailures returns the backend failures that minato's proxies have reported for a route, newest first.
func (p *Lookup) BackendFailures(route model.ObjectRef) (failures []model.BackendFailure) {
	for _, e := range p.listWarningEvents(route.Kind, route.ObjectName) {
		if e.Reason == model.BackendFailureReason {
			backend, _ := netip.ParseAddrPort(e.Annotations[model.BackendFailureAnnotation]) // the annotation is optional
			failures = append(failures,
				model.BackendFailure{Route: route, Backend: backend, Text: kube.FirstLine(e.Message), At: e.LastTimestamp.Time})
		}
	}
	return failures
}

// listWarningEvents returns the Warning Events about an object, newest first. It returns nil if the account may not
// list Events.
func (p *Lookup) listWarningEvents(kind string, name model.ObjectName) []corev1.Event {
	if p.Client == nil {
		return nil
	}

	selector := fields.Set{
		"involvedObject.kind": kind,
		"involvedObject.name": name.Name,
		"type":                corev1.EventTypeWarning,
	}
	list, err := p.Client.CoreV1().Events(name.Namespace).List(p.Ctx, metav1.ListOptions{FieldSelector: selector.String()})
	if p.recordError(err, "events", name.Namespace) {
		return nil
	}

	slices.SortStableFunc(list.Items, func(a, b corev1.Event) int { return b.LastTimestamp.Compare(a.LastTimestamp.Time) })
	return slices.DeleteFunc(list.Items, func(e corev1.Event) bool {
		return e.InvolvedObject.Kind != kind || e.InvolvedObject.Name != name.Name || e.Type != corev1.EventTypeWarning
	})
}
