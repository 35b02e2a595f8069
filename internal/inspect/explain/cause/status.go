package cause

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
)

// reasonPending is the reason in the default conditions that the API server sets on a new object.
const reasonPending = "Pending"

// FormatCondition formats a condition, with a remark if it refers to an older generation of its object.
func FormatCondition(c model.Condition, generation int64) string {
	text := c.String()
	if c.Message == "" {
		text = text[:len(text)-len(": ")]
	}
	if !IsConditionCurrent(c, generation) {
		text += fmt.Sprintf(" [for generation %d, not the current %d]", c.Generation, generation)
	}
	return text
}

// IsConditionCurrent reports whether a condition is about the present generation of its object.
func IsConditionCurrent(c model.Condition, generation int64) bool {
	return c.Generation == 0 || c.Generation >= generation
}

// FindFalseCondition returns the condition of the given type, and whether it is false. Pending and outdated conditions
// do not count as false.
func FindFalseCondition(conditions model.Conditions, kind string, generation int64) (c model.Condition, isFalse bool) {
	c, ok := conditions.Get(kind)
	return c, ok && !c.True && c.Reason != reasonPending && IsConditionCurrent(c, generation)
}

// UsesReportedStatus reports whether explain should also read the status that a controller wrote for Gateway g and its
// routes. It does so for a live cluster that it sees only through the API.
func (cs Conditions) UsesReportedStatus(g *model.Gateway) bool {
	return cs.APIOnly && !cs.FromManifests && g != nil
}

// ParentConditions returns the conditions that a route has for one of its parents.
func (cs Conditions) ParentConditions(r *model.Route, p model.RouteParent) (conditions model.Conditions) {
	g := cs.API.Gateway(p.Gateway)
	for _, entry := range cs.ReportedStatus(r.Ref).Parents {
		sameController := g == nil || g.Controller == "" || g.Controller == entry.Controller
		// If the Gateway could not be read, its listeners and the parentRef's sectionName were made up. They cannot match the
		// route's status, so compare only the Gateway.
		sameParent := entry.Ref == p.Ref ||
			(entry.Ref.ObjectRef == p.Ref.ObjectRef && cs.Assumptions[p.Ref.ObjectRef].Synthesized)
		if sameParent && sameController && !conditions.IsTrue(model.Accepted) {
			conditions = entry.Conditions
		}
	}
	return conditions
}

// ListenerConditions returns the conditions of a listener, and the generation of its owner.
func (cs Conditions) ListenerConditions(
	g *model.Gateway, l *model.Listener,
) (conditions model.Conditions, generation int64) {
	generation = g.Generation
	if i := slices.IndexFunc(g.ListenerSets, func(s *model.ListenerSet) bool { return s.Ref == l.Ref.Owner }); i >= 0 {
		generation = g.ListenerSets[i].Generation
	}
	for _, entry := range cs.ReportedStatus(l.Ref.Owner).Listeners {
		if entry.Name == l.Ref.Name {
			conditions = entry.Conditions
		}
	}
	return conditions, generation
}

// InvalidParametersFix is the fix for a Gateway or GatewayClass with unusable parameters.
const InvalidParametersFix = "create or correct the ConfigMap with the parameters"

// DiagnoseGatewayStatus says why a Gateway may not be served. The reason is empty if it seems to be. certain is false
// if the Gateway may work despite the reason.
func (cs Conditions) DiagnoseGatewayStatus(g *model.Gateway) (reason string, advice []string, certain bool) {
	if reason, advice = cs.DiagnoseMissingClass(g); reason != "" {
		return reason, advice, true
	}

	// Check the conditions that minato computes first, and then those that the Gateway's controller has written.
	if c, ok := g.Conditions.Get(model.Accepted); ok && !c.True && c.Reason != "ListenersNotValid" {
		if c.Reason == "InvalidParameters" && g.Parameters != nil {
			advice = []string{InvalidParametersFix}
		}
		return fmt.Sprintf("%s is not accepted: %s (%s)", g.Ref, c.Message, c.Reason), advice, cs.IsManaged(g)
	}

	if !cs.UsesReportedStatus(g) || cs.Assumptions[g.Ref].Synthesized {
		return "", nil, false
	}

	conditions := cs.ReportedStatus(g.Ref).Conditions
	if c, isFalse := FindFalseCondition(conditions, model.Accepted, g.Generation); isFalse {
		// Some controllers report ListenersNotValid for a single invalid listener, but still serve the others.
		reason = fmt.Sprintf("the controller of %s reports %s", g.Ref, FormatCondition(c, 0))
		return reason, nil, c.Reason != "ListenersNotValid"
	}

	if !conditions.IsTrue(model.Accepted) && !conditions.IsTrue(model.Programmed) {
		advice = []string{fmt.Sprintf("check that the controller %s runs", cmp.Or(g.Controller, "of class "+g.Class))}
		return fmt.Sprintf("no controller has accepted %s", g.Ref), advice, false
	}
	if c, isFalse := FindFalseCondition(conditions, model.Programmed, g.Generation); isFalse {
		return fmt.Sprintf("the controller of %s reports %s", g.Ref, FormatCondition(c, 0)), nil, false
	}
	return "", nil, false
}

// DiagnoseRouteStatus returns a reason if the reported status of an attached route suggests that it does not work.
func (cs Conditions) DiagnoseRouteStatus(r *model.Route, p model.RouteParent) (reason string, certain bool) {
	if !cs.UsesReportedStatus(cs.API.Gateway(p.Gateway)) {
		return "", false
	}

	conditions := cs.ParentConditions(r, p)
	for _, kind := range []string{model.Accepted, model.ResolvedRefs} {
		if c, isFalse := FindFalseCondition(conditions, kind, r.Generation); isFalse {
			return "its controller reports " + FormatCondition(c, 0), kind == model.Accepted
		}
	}

	if c, ok := conditions.Get(model.Accepted); !ok || !c.True || !IsConditionCurrent(c, r.Generation) {
		return "no controller has accepted its current version at " + p.Ref.String(), false
	}
	return "", false
}
