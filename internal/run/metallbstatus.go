package run

import (
	"context"
	"sync"

	"minato/internal/model"
	"minato/internal/run/fleet"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/metallbstatus"
	"minato/internal/sys/wake"
)

// startAnnouncementWriters starts the writers for ServiceL2Status, ServiceBGPStatus and announcement Events.
func (r *runner) startAnnouncementWriters(api statuswriter.API) {
	api.Source = heartbeatSource{r.fleet}
	cfg := metallbstatus.Config{API: api, Namespace: loadBalancerDefaults(r.cfg).Namespace()}
	r.Run("status of announcements", metallbstatus.New(cfg).Run)
	r.Run("events of announcements", statuswriter.NewUnreachableRecorder(api, 0).Run)
}

// heartbeatSource provides the snapshots of a reachable node. Unlike snapshots built from the API alone, they include
// heartbeat state, which determines the node that announces each address.
type heartbeatSource struct{ fleet *fleet.Fleet }

func (h heartbeatSource) Current() *model.Snapshot { return h.fleet.ReachableNode().View.Current() }

// Subscribe returns a channel that signals a change in any node's view, and a function that unsubscribes.
func (h heartbeatSource) Subscribe() (<-chan struct{}, func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	changed := wake.New()
	for _, n := range h.fleet.Nodes {
		running.Go(func() {
			viewChanged, unsubscribe := n.View.Subscribe()
			defer unsubscribe()
			for {
				select {
				case <-ctx.Done():
					return
				case <-viewChanged:
					changed.Notify()
				}
			}
		})
	}

	return changed, func() {
		cancel()
		running.Wait()
	}
}
