package control

import (
	"context"
	"net/http"

	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// dashboardHandler returns the HTTP handler for the web dashboard.
func (c control) dashboardHandler() http.Handler {
	return dashboard.Handler(dashboard.Config{
		Instance:          c.Instance.Name,
		Source:            c.Source,
		Board:             c.Board,
		NodeLocalServices: c.NodeLocalServices,
		Explain:           c.explainQuery,
		Flows:             c.handleFlows,
		Observe:           c.observe,
		SilentNodes:       func() []string { return c.Fleet.ReachableNode().View.Current().DeadNodes() },
		Check:             func(ctx context.Context) (check.Report, error) { return c.runChecks(ctx, "") },
		Pods: func(ctx context.Context) ([]model.Pod, error) {
			api := c.NewPodLookup(ctx)
			pods := api.PodsInNamespace("")
			return pods, api.Err()
		},
	})
}
