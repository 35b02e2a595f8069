package statuswriter

import (
	"context"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
)

// RunWriters runs the leader's writers concurrently, logs their errors, and waits until all have returned.
func (a API) RunWriters(ctx context.Context, writers ...func(context.Context) error) {
	var running sync.WaitGroup
	for _, run := range writers {
		running.Go(func() {
			if err := run(ctx); err != nil {
				a.Log.Warn("some work for the whole cluster has ended", "error", err)
			}
		})
	}
	running.Wait()
}

// RunForWorkload is like Run, for the leader of the DNS or Ingress pods. It records Events only for objects that were
// quarantined after a panic. It skips Services and the other kinds that the agents already report.
func (r *EventRecorder) RunForWorkload(ctx context.Context) error {
	defer r.problems.Start(ctx)()

	reportedByAgents := func(q model.QuarantinedObject) bool {
		return slices.Contains([]string{"Service", "EndpointSlice", "Node", "Namespace"}, q.Object.Kind)
	}
	return r.api.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordQuarantined(slices.DeleteFunc(slices.Clone(s.Quarantined), reportedByAgents))
		return 0
	})
}
