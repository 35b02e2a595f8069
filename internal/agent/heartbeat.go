package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"minato/internal/apply"
	"minato/internal/inspect/report"
	"minato/internal/liveness/deadnodes"
	"minato/internal/liveness/heartbeat"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/netns"
)

// HeartbeatKey reads the key shared by all agents. It returns nil if there is no key file.
func (c Config) HeartbeatKey() ([]byte, error) {
	if c.HeartbeatKeyFile == "" {
		return nil, nil
	}

	key, err := os.ReadFile(c.HeartbeatKeyFile)
	if errors.Is(err, fs.ErrNotExist) {
		c.Log.Info("there is no key for heartbeats, so connections and the addresses of load balancers leave a node "+
			"that has failed only when it becomes NotReady", "file", c.HeartbeatKeyFile)
		return nil, nil
	}

	const minKeyLen = 16
	if err == nil && len(key) < minKeyLen {
		err = fmt.Errorf("%s has %d bytes, and needs at least %d", c.HeartbeatKeyFile, len(key), minKeyLen)
	}
	if err != nil {
		return nil, fmt.Errorf("read the key of the heartbeats: %w", err)
	}
	return key, nil
}

// startHeartbeats exchanges heartbeats with the other agents, so that new connections and load balancer addresses move
// off a failed node within a second or two. It also publishes failed nodes for the DNS and Ingress pods.
//
// It returns a source whose snapshots include the heartbeat state. A nil key disables heartbeats; otherwise self must
// have an address.
func (a *agent) startHeartbeats(self model.Node, key []byte) apply.Source {
	if key == nil {
		return a.snapshotBuilder
	}

	view := source.NewNodeView(a.snapshotBuilder)
	isNodeReady := func(name string) bool {
		n := a.snapshotBuilder.Current().NodeByName(name)
		return n != nil && n.Ready
	}
	publisherCfg := deadnodes.Config{Client: a.api.Client, Namespace: a.AgentNamespace, Log: a.Log}
	publisher := deadnodes.NewPublisher(publisherCfg, self.Name, isNodeReady)
	verdicts := deadnodes.NewVerdictStore(publisherCfg, self.Name)

	a.heartbeat = heartbeat.New(heartbeat.Config{
		Self:         heartbeat.Member{Name: self.Name, Addr: self.Addrs[0]},
		Key:          key,
		Snapshot:     a.snapshotBuilder.Current,
		Verdicts:     verdicts,
		HasSuccessor: a.sockets.HasSuccessor,
		OnChange: func(m heartbeat.Membership) {
			view.SetLiveness(m.Liveness)
			publisher.SetMembership(m)
		},
	})

	a.Run("silent nodes", publisher.Run)
	a.Run("verdicts", verdicts.Run)
	a.Run("peers", view.Run)
	a.Run("blocked heartbeats", func(ctx context.Context) error {
		return view.WatchDoubt(ctx, func() {
			a.api.RecordNodeWarning(self.Name, report.DoubtReason, report.DoubtWarning(self.Name))
		})
	})
	if a.Components.LoadBalancer {
		// The other agents would move this node's addresses away if its first heartbeat listed no interfaces. The watch
		// reports any error.
		if links, err := lan.ListLinks(netns.NS{}, self.Addrs); err == nil {
			a.heartbeat.SetLinks(lan.LinkStates(links))
		}
		a.Run("links", func(ctx context.Context) error {
			return lan.WatchLinks(ctx, netns.NS{}, self.Addrs, func(links []lan.Link) {
				a.heartbeat.SetLinks(lan.LinkStates(links))
			})
		})
	}

	// Serve, unlike Run, keeps the heartbeats going during a handover, until the new agent sends its own.
	a.Serve("heartbeats", func(ctx context.Context) error {
		// Keep the heartbeat port closed until the initial sync is complete. The other agents then know that this node cannot
		// announce load balancer addresses yet.
		a.initialSync.awaitComplete(ctx)
		if err := a.heartbeat.Run(ctx); err != nil {
			a.Log.Warn("there are no heartbeats", "error", err)
			<-ctx.Done()
		}
		return nil
	})
	return view
}

// awaitClusterSynced blocks until the first complete snapshot is available or ctx is done.
func (a *agent) awaitClusterSynced(ctx context.Context) {
	changed, cancel := a.snapshotBuilder.Subscribe()
	defer cancel()
	for !a.snapshotBuilder.Current().Complete {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
