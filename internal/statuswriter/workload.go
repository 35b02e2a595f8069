package statuswriter

import (
	"context"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
)

// RunWriters runs the writers of a leader until all have ended, and logs their errors.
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

// RunForWorkload is like Run for the leader of DNS or Ingress pods. It records only the objects that are set aside, and
// leaves those that agents read too to the agents.
func (r *EventRecorder) RunForWorkload(ctx context.Context) error {
	defer r.problems.Start(ctx)()
	return r.api.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		r.recordQuarantined(slices.DeleteFunc(slices.Clone(s.Quarantined), func(a model.QuarantinedObject) bool {
			return slices.Contains([]string{"Service", "EndpointSlice", "Node", "Namespace"}, a.Object.Kind)
		}))
		return 0
	})
}
