package dashboard

import (
	"maps"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// mergeCallerWorkloads returns a copy of known, which maps pod names to workloads. The copy also includes the pods that
// make the calls.
func mergeCallerWorkloads(known map[string]model.ObjectRef, calls []*check.Call) map[string]model.ObjectRef {
	workloads := map[string]model.ObjectRef{}
	maps.Copy(workloads, known)
	for _, c := range calls {
		workloads[c.Pod.String()] = c.Workload()
	}
	return workloads
}

// addCall adds an Edge for a call, which is an address of a Service found in a workload's configuration. The workload
// may never use that address, so a wrong address makes the Edge Doubtful rather than Fails.
func (g *graph) addCall(c *check.Call) {
	finding, hasFinding := g.findings.findingsByCall[c]
	name := explain.ParseObjectName(c.Service)
	e := Edge{Outcome: Passes}
	// The call resolves to no Service, but its finding may name the Service that was meant.
	if c.Service == "" && finding.Cause.Kind == "Service" {
		name = finding.Cause.ObjectName
	}

	s := g.snapshot.Service(name)
	label := c.To
	// Skip the call if there is no Service to draw, or if it fails for a reason that the page cannot show.
	unknownTarget := s == nil && (!hasFinding || name.Name == "")
	failsWithoutFinding := c.Verdict != explain.Delivered && !hasFinding && c.Code != model.NoEndpoints
	if unknownTarget || failsWithoutFinding {
		return
	}

	to := g.boxRepresenting(serviceRef(name))
	if s == nil {
		to.Detail = "not found"
	} else if i := slices.IndexFunc(s.Ports, func(p model.Port) bool { return p.Port == c.Port }); i >= 0 {
		e = g.edgeToPort(s, i, viaClusterIP)
		label = portText(s.Ports[i])
	}

	if hasFinding && e.Outcome == Passes {
		e.Outcome = Doubtful
		e.Reason = finding.Reason
	}

	e.Query = Query{From: "pod/" + c.Pod.String(), To: c.Address, Namespace: c.Namespace}
	g.connectClient(c.Workload(), to, label, e)
}
