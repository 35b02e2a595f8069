package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"

	"minato/internal/apply"
	"minato/internal/loadbalancer/announce/heartbeat"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter/deadnodes"
	"minato/internal/sys/netns"
)

// HeartbeatKey reads the key that all agents share; nil if there is none.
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

// startHeartbeats makes this agent and the others hear each other, so that new connections and the addresses of load
// balancers leave a node that has failed within a second. It tells the pods of DNS and Ingress too. It returns the
// source of snapshots that say which nodes are heard. Without a key, there are no heartbeats. With one, self must have
// an address.
func (a *agent) startHeartbeats(self model.Node, key []byte) apply.Source {
	if key == nil {
		return a.builder
	}

	view := source.NewNodeView(a.builder, self.Name)
	publisher := deadnodes.NewPublisher(deadnodes.Config{Client: a.api.Client, Namespace: a.AgentNamespace, Log: a.Log},
		self.Name, func(node string) bool {
			n := a.builder.Current().NodeByName(node)
			return n != nil && n.Ready
		})

	a.heartbeat = heartbeat.New(heartbeat.Config{
		Self:    heartbeat.Member{Name: self.Name, Addr: self.Addrs[0]},
		Key:     key,
		Members: a.newMemberLister(),
		OnChange: func(m heartbeat.Membership) {
			view.SetPeers(m.Peers)
			publisher.SetMembership(m)
		},
	})

	a.Run("silent nodes", publisher.Run)
	a.Run("peers", view.Run)
	if a.Components.LoadBalancer {
		a.Run("links", func(ctx context.Context) error {
			return lan.WatchLinks(ctx, netns.NS{}, self.Addrs, func(links []lan.Link) {
				a.heartbeat.SetLinks(lan.LinkStates(links))
			})
		})
	}

	a.Serve("heartbeats", func(ctx context.Context) error { // until the next agent on this node sends its own
		a.initialSync.awaitComplete(ctx) // until then, the closed port tells other agents that this one cannot announce anything
		if err := a.heartbeat.Run(ctx); err != nil {
			a.Log.Warn("there are no heartbeats", "error", err)
			<-ctx.Done()
		}
		return nil
	})
	return view
}

// awaitClusterSynced waits until the API has been read.
func (a *agent) awaitClusterSynced(ctx context.Context) {
	changed, cancel := a.builder.Subscribe()
	defer cancel()
	for !a.builder.Current().Complete {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// newMemberLister returns a function that lists all agents. It is called for every heartbeat, so it makes a new list only for a
// new snapshot.
func (a *agent) newMemberLister() func() []heartbeat.Member {
	type list struct {
		of  *model.Snapshot
		all []heartbeat.Member
	}

	var last atomic.Pointer[list]
	return func() []heartbeat.Member {
		s := a.builder.Current()
		if l := last.Load(); l != nil && l.of == s {
			return l.all
		}

		l := &list{of: s}
		for n := range s.Nodes() {
			if len(n.Addrs) > 0 {
				l.all = append(l.all, heartbeat.Member{
					Name:      n.Name,
					Addr:      n.Addrs[0],
					KnownDown: !n.Ready,
					NoAgent:   s.LacksAgent(n.Name),
				})
			}
			if len(l.all) > model.MaxHeartbeatNodes {
				l.all = nil
				break
			}
		}

		last.Store(l)
		return l.all
	}
}
