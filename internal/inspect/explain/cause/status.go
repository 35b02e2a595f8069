package cause

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
)

// reasonPending is the reason of the conditions that the API gives to a new object.
const reasonPending = "Pending"

// FormatCondition returns a condition, and says so if it is about an older version of its object.
func FormatCondition(c model.Condition, generation int64) string {
	text := c.String()
	if c.Message == "" {
		text = text[:len(text)-len(": ")]
	}
	if !IsCurrent(c, generation) {
		text += fmt.Sprintf(" [for generation %d, not the current %d]", c.Generation, generation)
	}
	return text
}

// IsCurrent reports whether a condition is about the present generation of its object.
func IsCurrent(c model.Condition, generation int64) bool {
	return c.Generation == 0 || c.Generation >= generation
}

// FindFalseCondition returns the current condition of a type if it is false.
func FindFalseCondition(conditions model.Conditions, kind string, generation int64) (c model.Condition, isFalse bool) {
	c, ok := conditions.Get(kind)
	return c, ok && !c.True && c.Reason != reasonPending && IsCurrent(c, generation)
}

// UsesReportedStatus reports whether the status of a Gateway and of its routes can say more than the calculation.
func (a Conditions) UsesReportedStatus(g *model.Gateway) bool {
	return a.APIOnly && !a.FromManifests && g != nil
}

// ParentConditions returns the conditions that a route has for one of its parents.
func (a Conditions) ParentConditions(r *model.Route, p model.RouteParent) (conditions model.Conditions) {
	g := a.All.Gateway(p.Gateway)
	for _, entry := range a.ReportedStatus(r.Ref).Parents {
		sameController := g == nil || g.Controller == "" || g.Controller == entry.Controller
		// The section of a made-up Gateway is not the one that the route has in the API.
		sameParent := entry.Ref == p.Ref || (entry.Ref.ObjectRef == p.Ref.ObjectRef && a.Assumptions[p.Ref.ObjectRef].Synthesized)
		if sameParent && sameController && !conditions.IsTrue(model.Accepted) {
			conditions = entry.Conditions
		}
	}
	return conditions
}

// ListenerConditions returns the conditions of a listener, and the generation of its owner.
func (a Conditions) ListenerConditions(g *model.Gateway, l *model.Listener) (conditions model.Conditions, generation int64) {
	generation = g.Generation
	if i := slices.IndexFunc(g.ListenerSets, func(s *model.ListenerSet) bool { return s.Ref == l.Ref.Owner }); i >= 0 {
		generation = g.ListenerSets[i].Generation
	}
	for _, entry := range a.ReportedStatus(l.Ref.Owner).Listeners {
		if entry.Name == l.Ref.Name {
			conditions = entry.Conditions
		}
	}
	return conditions, generation
}

// InvalidParametersFix is the cure for a Gateway or a class whose parameters cannot be used.
const InvalidParametersFix = "create or correct the ConfigMap with the parameters"

// DiagnoseGatewayStatus says why a Gateway may not be served; empty if it seems to be.
func (a Conditions) DiagnoseGatewayStatus(g *model.Gateway) (reason string, advice []string, certain bool) {
	if reason, advice = a.DiagnoseMissingClass(g); reason != "" {
		return reason, advice, true
	}

	if c, ok := g.Conditions.Get(model.Accepted); ok && !c.True && c.Reason != "ListenersNotValid" {
		if c.Reason == "InvalidParameters" && g.Parameters != nil {
			advice = []string{InvalidParametersFix}
		}
		return fmt.Sprintf("%s is not accepted: %s (%s)", g.Ref, c.Message, c.Reason), advice, a.IsManaged(g)
	}

	if !a.UsesReportedStatus(g) || a.Assumptions[g.Ref].Synthesized {
		return "", nil, false
	}

	conditions := a.ReportedStatus(g.Ref).Conditions
	if c, refused := FindFalseCondition(conditions, model.Accepted, g.Generation); refused {
		// Some controllers say so as soon as one listener is invalid, and serve the others.
		return fmt.Sprintf("the controller of %s reports %s", g.Ref,
			FormatCondition(c, 0)), nil, c.Reason != "ListenersNotValid"
	}

	if !conditions.IsTrue(model.Accepted) && !conditions.IsTrue(model.Programmed) {
		return fmt.Sprintf("no controller has accepted %s", g.Ref), []string{fmt.Sprintf("check that the controller %s runs",
			cmp.Or(g.Controller, "of class "+g.Class))}, false
	}
	if c, refused := FindFalseCondition(conditions, model.Programmed, g.Generation); refused {
		return fmt.Sprintf("the controller of %s reports %s", g.Ref, FormatCondition(c, 0)), nil, false
	}
	return "", nil, false
}

// DiagnoseRouteStatus says why the status of an attached route speaks against it; empty if it does not.
func (a Conditions) DiagnoseRouteStatus(r *model.Route, p model.RouteParent) (reason string, certain bool) {
	if !a.UsesReportedStatus(a.All.Gateway(p.Gateway)) {
		return "", false
	}
	conditions := a.ParentConditions(r, p)
	for _, kind := range []string{model.Accepted, model.ResolvedRefs} {
		if c, refused := FindFalseCondition(conditions, kind, r.Generation); refused {
			return "its controller reports " + FormatCondition(c, 0), kind == model.Accepted
		}
	}
	if c, ok := conditions.Get(model.Accepted); !ok || !c.True || !IsCurrent(c, r.Generation) {
		return "no controller has accepted its current version at " + p.Ref.String(), false
	}
	return "", false
}
