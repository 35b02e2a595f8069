package dashboard

import (
	"maps"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// mergeCallerWorkloads merges maps from pod names to workloads, and adds the pods that make the calls.
func mergeCallerWorkloads(calls []*check.Call, known ...map[string]model.ObjectRef) map[string]model.ObjectRef {
	workloads := map[string]model.ObjectRef{}
	for _, m := range known {
		maps.Copy(workloads, m)
	}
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
	// The call resolves to no Service, but its finding may name the Service that was meant.
	if c.Service == "" && finding.cause.Kind == "Service" {
		name = finding.cause.ObjectName
	}

	// Without a Service to draw, the finding is shown at the workload.
	s := g.snapshot.Service(name)
	if s == nil && (!hasFinding || name.Name == "") {
		if hasFinding {
			b := g.boxRepresenting(c.Workload())
			b.worsen(g.reportFinding(b, finding).verdict())
		}
		return
	}

	// Skip a call that fails for a reason that the page cannot show.
	if c.Verdict != explain.Delivered && !hasFinding && c.Code != model.NoEndpoints {
		return
	}

	e := Edge{Verdict: Verdict{Outcome: Passes}}
	label := c.To
	to := g.boxRepresenting(serviceRef(name))
	if s == nil {
		to.markMissing()
	} else if i := slices.IndexFunc(s.Ports, func(p model.Port) bool { return p.Port == c.Port }); i >= 0 {
		e = g.edgeToPort(s, i, viaClusterIP)
		label = portText(s.Ports[i])
	}

	from := g.clientBox(c.Workload(), to, e.Outcome == Passes && !hasFinding)
	seen := g.edges[[2]string{from.ID, to.ID}]
	failureWasSeen := seen != nil && seen.Observed && seen.Outcome != Passes
	if hasFinding && e.Outcome != Fails && !failureWasSeen {
		p := g.reportFinding(to, finding)
		p.From = from.ID
		e.Verdict = p.verdict()
	}

	e.Query = Query{From: "pod/" + c.Pod.String(), To: c.Address, Namespace: c.Namespace}
	g.addEdge(from, to, label, e)
}
