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

// startAnnouncementWriters starts the writers of ServiceL2Status, ServiceBGPStatus and the Events about announcements.
func (u *runner) startAnnouncementWriters(api statuswriter.API) {
	api.Source = heartbeatSource{u.fleet}
	cfg := metallbstatus.Config{API: api, Namespace: loadBalancerDefaults(u.cfg).Namespace()}
	u.Run("status of announcements", metallbstatus.New(cfg).Run)
	u.Run("events of announcements", statuswriter.NewUnreachableRecorder(api, 0).Run)
}

// heartbeatSource is the source of the snapshots that a working node has. Unlike those of the API, they say which nodes send
// heartbeats, and so which node announces an address.
type heartbeatSource struct{ fleet *fleet.Fleet }

func (h heartbeatSource) Current() *model.Snapshot { return h.fleet.ReachableNode().View.Current() }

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
	return changed, func() { cancel(); running.Wait() }
}
