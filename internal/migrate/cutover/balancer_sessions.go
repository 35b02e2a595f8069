package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/apply/status"
	"minato/internal/inspect/report"
	"minato/internal/loadbalancer/announce"
	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// AgentClient asks the agent of a node. *installed.Cluster is one.
type AgentClient interface {
	AgentReport(ctx context.Context, node string) (*report.Pod, error)
	Connections(ctx context.Context, node string, port uint16) ([]report.Connection, error)
}

// errBGPSession marks the error of a session that does not come up.
var errBGPSession = errors.New("a BGP session does not work")

// minSessionAge is how long a connection must stay open to count as a session. A router that refuses one closes it at once.
const minSessionAge = 2 * time.Second

// recordSessions finds the sessions that are down before the move. Nobody waits for them later.
func (b *lbMigration) recordSessions(ctx context.Context, entry *journalEntry) error {
	if err := b.findSpeakers(ctx); err != nil {
		return err
	}

	if b.Agents == nil || !b.agentsCanPeer() {
		b.Agents = nil
		b.logf("warning: BGP sessions are not checked; the migration only waits for pods")
		return nil
	}

	if entry.Down != nil {
		return nil
	}

	var mu sync.Mutex
	down := map[string][]string{}
	err := forEachNodeInBatches(ctx, readyNodes(b.cluster.Nodes), func(node string) error {
		if !b.hasSpeaker[node] {
			return nil
		}

		peers, err := b.disconnectedPeers(ctx, node, announce.NodeBGPPeers(b.cluster.LoadBalancers, node))
		switch {
		case err != nil && (b.Direction == Switch || ctx.Err() != nil):
			return fmt.Errorf("ask the agent of %s: %w", node, err)
		case err != nil: // a broken agent may be the reason for the revert
			b.logf("warning: the BGP sessions of %s are not checked: %v", node, err)
			for _, p := range announce.NodeBGPPeers(b.cluster.LoadBalancers, node) {
				peers = append(peers, p.Name)
			}
		case len(peers) == 0:
			return nil
		default:
			b.logf("warning: %s has no session with BGPPeer %s even before the migration, so the migration does not wait for one",
				node,
				strings.Join(peers, ", "))
		}

		mu.Lock()
		defer mu.Unlock()

		down[node] = peers
		return nil
	})
	if err != nil {
		return fmt.Errorf("check the BGP sessions: %w\nnothing was changed; each node with a speaker needs a ready agent of "+
			"this release, and your account needs the permission `create pods/exec`; --skip-verify migrates without the "+
			"check", err)
	}

	entry.Down = down
	return nil
}

// disconnectedPeers returns the names of the peers to which no program on a node has a lasting connection. This works for all
// modes and releases of MetalLB, whose own reports differ.
func (b *lbMigration) disconnectedPeers(ctx context.Context, node string, peers []model.BGPPeer) (names []string, err error) {
	if len(peers) == 0 {
		return nil, nil
	}

	var samples [2]map[uint16][]report.Connection
	for i := range samples {
		if err := wake.Sleep(ctx, time.Duration(i)*minSessionAge); err != nil {
			return nil, err
		}
		samples[i] = map[uint16][]report.Connection{}
		for _, p := range peers {
			if _, asked := samples[i][p.Session.Port]; !asked {
				if samples[i][p.Session.Port], err = b.Agents.Connections(ctx, node, p.Session.Port); err != nil {
					return nil, err
				}
			}
		}
	}

	for _, p := range peers {
		s := &p.Session
		if !slices.ContainsFunc(samples[0][s.Port], func(c report.Connection) bool {
			// The address of an unnumbered peer is not known.
			return (c.Remote == s.Addr.WithZone("") || (s.Interface != "" && c.Remote.IsLinkLocalUnicast())) &&
				slices.Contains(samples[1][s.Port], c)
		}) {
			names = append(names, p.Name)
		}
	}
	return names, nil
}

// awaitSessions waits until the program that has got a node has the sessions that were up before the move.
func (b *lbMigration) awaitSessions(ctx context.Context, entry *journalEntry, node string, direction Direction) error {
	peers := slices.DeleteFunc(announce.NodeBGPPeers(b.cluster.LoadBalancers, node),
		func(p model.BGPPeer) bool { return slices.Contains(entry.Down[node], p.Name) })
	if b.Agents == nil || len(peers) == 0 {
		return nil
	}
	check := b.checkMetalLBSessions
	if direction == Switch {
		check = b.checkMinatoSessions
	}
	return b.retry(ctx, "wait for the sessions of "+node, func() error { return check(ctx, node, peers) })
}

func (b *lbMigration) checkMetalLBSessions(ctx context.Context, node string, peers []model.BGPPeer) error {
	agentReport, err := b.Agents.AgentReport(ctx, node)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(agentReport.Sessions, func(s status.BGPSession) bool { return s.Up }) {
		return errors.New("minato has not closed its sessions")
	}
	down, err := b.disconnectedPeers(ctx, node, peers)
	if err == nil && len(down) > 0 {
		err = fmt.Errorf("%w: MetalLB has no connection to BGPPeer %s; its log has the reason", errBGPSession,
			strings.Join(down, ", "))
	}
	return err
}

// checkMinatoSessions asks twice, because a router may end a session when it sees the routes.
func (b *lbMigration) checkMinatoSessions(ctx context.Context, node string, peers []model.BGPPeer) error {
	first, err := b.establishedSessions(ctx, node, peers)
	if err == nil {
		err = wake.Sleep(ctx, minSessionAge)
	}
	if err != nil {
		return err
	}

	sessions, err := b.establishedSessions(ctx, node, peers)
	if err != nil {
		return err
	}

	planned := preflight.RouteCounts(b.cluster.LoadBalancers, node)
	for i, s := range sessions {
		switch {
		case !s.Since.Equal(first[i].Since):
			return fmt.Errorf("%w: BGPPeer %s has closed the session", errBGPSession, s.Peer)
		case lacksRoutes(s, planned[s.Peer]):
			if fresh, err := b.cluster.ReadLoadBalancers(ctx, b.Client); err == nil && fresh != nil { // Services may have changed
				b.cluster.LoadBalancers = fresh
			}
			return fmt.Errorf("%w: BGPPeer %s has received %d of %d routes%s", errBGPSession, s.Peer, s.Routes, planned[s.Peer],
				strings.TrimSuffix("; "+s.Reason, "; "))
		}
	}

	for _, s := range sessions {
		if s.Reason != "" {
			b.logf("warning: the session of %s with BGPPeer %s: %s", node, s.Peer, s.Reason)
		} else if s.BFD == "down" {
			b.logf("warning: the session of %s with BGPPeer %s is up, but BFD is down", node, s.Peer)
		}
	}
	return nil
}

// lacksRoutes reports whether a peer has got fewer routes than MetalLB could have sent it.
func lacksRoutes(s status.BGPSession, planned int) bool {
	return s.Routes < planned && (s.Routes == 0 || !s.PeerLacksFamily())
}

// establishedSessions returns the agent's session with each of the peers, or an error if one is not up.
func (b *lbMigration) establishedSessions(ctx context.Context, node string,
	peers []model.BGPPeer) (up []status.BGPSession, err error) {
	agentReport, err := b.Agents.AgentReport(ctx, node)
	if err != nil {
		return nil, err
	}

	for _, p := range peers {
		switch i := slices.IndexFunc(agentReport.Sessions, func(s status.BGPSession) bool { return s.Peer == p.Name }); {
		case i < 0:
			return nil, fmt.Errorf("%w: the agent has no session with BGPPeer %s; see `minato status`", errBGPSession, p.Name)
		case !agentReport.Sessions[i].Up:
			return nil, fmt.Errorf("%w: BGPPeer %s: %s", errBGPSession, p.Name, agentReport.Sessions[i].Reason)
		default:
			up = append(up, agentReport.Sessions[i])
		}
	}
	return up, nil
}
