package remote

import (
	"fmt"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// nearMatch returns the object that a reference to a missing one probably means, or "".
func (f *files) nearMatch(found check.Entry) string {
	if f.set.Placeholders.UncertaintyReason(found.Object(), found.Field, found.Code, found.Cause) != "" {
		return ""
	}
	return f.set.Unrendered.SuggestName(found.Cause)
}

// doubtParents looks at the routes whose Gateways are made up, and adds them to inPart.
func (f *files) doubtParents(inPart map[model.ObjectRef]bool) (all []check.Entry) {
	for route := range f.cluster.World.Snapshot.GatewayAPI.Routes.Values() {
		for i, p := range route.Parents {
			if !f.cluster.World.Assumptions[p.Ref.ObjectRef].Synthesized {
				continue
			}

			inPart[route.Ref] = true
			found := check.Entry{
				Severity:  check.Doubtful,
				Code:      model.RouteDetached,
				Kind:      route.Ref.Kind,
				Namespace: route.Ref.Namespace,
				Name:      route.Ref.Name,
				Field:     fmt.Sprintf("spec.parentRefs[%d]", i),
				Reason:    "the files have no " + p.Ref.ObjectRef.String(),
				Cause:     p.Ref.ObjectRef,
			}
			if meant := f.nearMatch(found); meant != "" {
				found.Advice = []string{"did you mean " + meant + "?"}
				all = append(all, found)
			}
		}
	}
	return all
}

// doubtClasses reports the Ingresses that stand alone with a class that the files lack.
func (f *files) doubtClasses() (all []check.Entry) {
	asked := map[string]bool{"": true}
	for i := range f.cluster.World.Snapshot.Ingresses() {
		if asked[i.Class] || !i.TakenOver {
			continue
		}

		asked[i.Class] = true
		if known := f.set.Unrendered.SuggestClasses(i.Class); len(known) > 0 {
			all = append(all, check.Entry{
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
	return all
}
