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

// AgentClient queries the agent on a node. It is implemented by *installed.Cluster.
type AgentClient interface {
	AgentReport(ctx context.Context, node string) (*report.Pod, error)
	Connections(ctx context.Context, node string, port uint16) ([]report.Connection, error)
}

// errBGPSession is wrapped by errors about a BGP session that does not come up or does not work.
var errBGPSession = errors.New("a BGP session does not work")

// minSessionAge is how long a TCP connection must stay open to count as a BGP session. A router that rejects a session
// closes the connection immediately.
const minSessionAge = 2 * time.Second

// recordDownSessions stores in entry the BGP sessions that are already down before the migration, so that later steps
// do not wait for them. It keeps the result of an interrupted run.
func (b *lbMigration) recordDownSessions(ctx context.Context, entry *journalEntry) error {
	if err := b.findSpeakers(ctx); err != nil {
		return err
	}

	if b.AgentClient == nil || !b.agentsCanPeer() {
		// Clear the client, so that later steps skip their session checks too.
		b.AgentClient = nil
		b.logf("warning: BGP sessions are not checked; the migration only waits for pods")
		return nil
	}

	if entry.DownPeersByNode != nil {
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
		case err != nil: // a broken agent must not stop a revert, so count all its peers as down
			b.logf("warning: the BGP sessions of %s are not checked: %v", node, err)
			for _, p := range announce.NodeBGPPeers(b.cluster.LoadBalancers, node) {
				peers = append(peers, p.Name)
			}
		case len(peers) == 0:
			return nil
		default:
			b.logf("warning: %s has no session with BGPPeer %s even before the migration, so the migration does not "+
				"wait for one", node, strings.Join(peers, ", "))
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

	entry.DownPeersByNode = down
	return nil
}

// disconnectedPeers returns the BGP peers to which a node has no TCP connection that lasts for minSessionAge. It looks
// at connections because MetalLB's own status reports differ between its modes and releases.
func (b *lbMigration) disconnectedPeers(ctx context.Context, node string, peers []model.BGPPeer) ([]string, error) {
	if len(peers) == 0 {
		return nil, nil
	}

	// List the connections twice, minSessionAge apart. Only a connection that is in both lists counts as a session.
	var samples [2]map[uint16][]report.Connection
	for i := range samples {
		if err := wake.Sleep(ctx, time.Duration(i)*minSessionAge); err != nil {
			return nil, err
		}
		sample, err := b.connectionsByPort(ctx, node, peers)
		if err != nil {
			return nil, err
		}
		samples[i] = sample
	}

	var names []string
	for _, peer := range peers {
		port := peer.Session.Port
		connected := slices.ContainsFunc(samples[0][port], func(conn report.Connection) bool {
			return isConnectionToPeer(conn, &peer) && slices.Contains(samples[1][port], conn)
		})
		if !connected {
			names = append(names, peer.Name)
		}
	}
	return names, nil
}

// connectionsByPort asks a node's agent for the connections on each BGP port that the peers use.
func (b *lbMigration) connectionsByPort(ctx context.Context, node string,
	peers []model.BGPPeer) (map[uint16][]report.Connection, error) {
	byPort := map[uint16][]report.Connection{}
	for _, peer := range peers {
		port := peer.Session.Port
		if _, queried := byPort[port]; queried {
			continue
		}

		conns, err := b.AgentClient.Connections(ctx, node, port)
		if err != nil {
			return nil, err
		}
		byPort[port] = conns
	}
	return byPort, nil
}

// isConnectionToPeer reports whether the remote address of conn can belong to peer. The address of an unnumbered peer
// is unknown, so any link-local address matches it.
func isConnectionToPeer(conn report.Connection, peer *model.BGPPeer) bool {
	if conn.Remote == peer.Session.Addr.WithZone("") {
		return true
	}
	return peer.Session.Interface != "" && conn.Remote.IsLinkLocalUnicast()
}

// awaitSessions waits until the new BGP speaker of a node has all the sessions that were up before the migration.
func (b *lbMigration) awaitSessions(ctx context.Context, entry *journalEntry, node string, direction Direction) error {
	peers := slices.DeleteFunc(announce.NodeBGPPeers(b.cluster.LoadBalancers, node),
		func(p model.BGPPeer) bool { return slices.Contains(entry.DownPeersByNode[node], p.Name) })
	if b.AgentClient == nil || len(peers) == 0 {
		return nil
	}

	check := b.checkMetalLBSessions
	if direction == Switch {
		check = b.checkMinatoSessions
	}
	return b.retry(ctx, "wait for the sessions of "+node, func() error { return check(ctx, node, peers) })
}

// checkMetalLBSessions returns an error unless a node's agent has closed its sessions and MetalLB is connected to all
// peers.
func (b *lbMigration) checkMetalLBSessions(ctx context.Context, node string, peers []model.BGPPeer) error {
	agentReport, err := b.AgentClient.AgentReport(ctx, node)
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

// checkMinatoSessions returns an error unless a node's agent has a stable session with each peer and has sent its
// routes. It queries the agent twice, because a router may close a session when it receives the routes.
func (b *lbMigration) checkMinatoSessions(ctx context.Context, node string, peers []model.BGPPeer) error {
	first, err := b.establishedSessions(ctx, node, peers)
	if err != nil {
		return err
	}
	if err := wake.Sleep(ctx, minSessionAge); err != nil {
		return err
	}

	sessions, err := b.establishedSessions(ctx, node, peers)
	if err != nil {
		return err
	}

	planned := preflight.RouteCounts(b.cluster.LoadBalancers, node)
	for i, s := range sessions {
		switch {
		// A different start time means that the session was reset between the two queries.
		case !s.Since.Equal(first[i].Since):
			return fmt.Errorf("%w: BGPPeer %s has closed the session", errBGPSession, s.Peer)
		case lacksRoutes(s, planned[s.Peer]):
			// Services may have changed, so refresh the expected routes for the next attempt.
			if fresh, err := b.cluster.ReadLoadBalancers(ctx, b.Client); err == nil && fresh != nil {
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

// lacksRoutes reports whether a peer has received fewer routes than planned. A peer that has not enabled IPv4 or IPv6
// can never receive all routes, not even from MetalLB, so for such a peer one route is enough.
func lacksRoutes(s status.BGPSession, planned int) bool {
	return s.Routes < planned && (s.Routes == 0 || !s.LacksFamily)
}

// establishedSessions returns the agent's session with each of the peers, or an error if one is not up.
func (b *lbMigration) establishedSessions(ctx context.Context, node string,
	peers []model.BGPPeer) (up []status.BGPSession, err error) {
	agentReport, err := b.AgentClient.AgentReport(ctx, node)
	if err != nil {
		return nil, err
	}

	for _, peer := range peers {
		i := slices.IndexFunc(agentReport.Sessions, func(s status.BGPSession) bool { return s.Peer == peer.Name })
		if i < 0 {
			return nil, fmt.Errorf("%w: the agent has no session with BGPPeer %s; see `minato status`", errBGPSession, peer.Name)
		}

		session := agentReport.Sessions[i]
		if !session.Up {
			return nil, fmt.Errorf("%w: BGPPeer %s: %s", errBGPSession, peer.Name, session.Reason)
		}
		up = append(up, session)
	}
	return up, nil
}
