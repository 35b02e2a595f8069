package node

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/loadbalancer/announce/relay"
	"minato/internal/sys/nfnl"
)

// openRelayAndDSR prepares the relay and direct server return, which pass packets to other nodes. Their rules stay after
// Close.
func (n *Node) openRelayAndDSR() (*relay.Relay, error) {
	cfg := n.cfg
	var commit func(*nfnl.Batch) error
	if cfg.Dataplane != nil {
		commit = n.Commit
	}

	path, err := pass.New(pass.Config{
		Node:             cfg.Node,
		Commit:           commit,
		SetSupportsDSR:   cfg.LoadBalancer.SetSupportsDSR,
		OnObstacleChange: n.reportObstacle,
		Log:              cfg.Log,
	})
	if err != nil {
		return nil, err
	}

	n.closers = append(n.closers, path.Close)
	n.addComponent("path to other nodes", path.Run)

	// A node that is added to `minato up` is new, although its process takes over from another one.
	existed, err := kernel.HasTables(n.netns)
	if err != nil {
		return nil, err
	}

	r, err := relay.New(relay.Config{
		Node:           cfg.Node.Name,
		Netns:          n.netns,
		Addr:           cfg.Node.Addrs[0],
		Path:           path,
		HasPredecessor: existed && cfg.Sockets.HasPredecessor(),
		Warn:           n.eventRecorder("RelayUnavailable"),
		Log:            cfg.Log,
	})
	if err != nil {
		return nil, err
	}

	n.closers = append(n.closers, r.Close)

	n.dsr, err = dsr.New(dsr.Config{
		Node:            cfg.Node,
		Commit:          commit,
		Path:            path,
		SendsHeartbeats: cfg.LoadBalancer.SetSupportsDSR != nil,
		PredecessorDone: cfg.Sockets.PredecessorDone(),
		Warn:            n.eventRecorder("DirectServerReturnUnavailable"),
		Log:             cfg.Log,
	})
	if err != nil {
		return nil, err
	}

	n.closers = append(n.closers, n.dsr.Close)
	n.addServer(n.dsr.Name(), n.dsr.Run)
	return r, nil
}

// reportObstacle shows in the status why the node cannot pass packets on; "" if it can again.
func (n *Node) reportObstacle(obstacle string) {
	note := ""
	if obstacle != "" {
		note = "the node cannot pass packets to other nodes, so it takes no part in direct server return, and " +
			"connections end when their IP moves to it: " + obstacle
		n.cfg.Log.Warn("cannot pass packets to other nodes", "reason", obstacle)
	}
	n.cfg.Board.SetNote(n.Name(), n.dsr.Name(), note)
}

// DSRStatus says how the node spreads the connections to a TCP port, or why it does not.
func (n *Node) DSRStatus(at netip.AddrPort) explain.DSR {
	s, obstacle := n.findDSRPort(at)
	if s == nil {
		return explain.DSR{FallbackReason: obstacle}
	}
	return explain.DescribeDSR(*s)
}

// findDSRPort returns nil unless the node has direct server return for a TCP port.
func (n *Node) findDSRPort(at netip.AddrPort) (s *announce.DSRPort, obstacle string) {
	if n.dsr == nil {
		return nil, "it does not pass packets to other nodes"
	}
	all, obstacle := n.dsr.DSRPorts(at.Addr())
	if i := slices.IndexFunc(all, func(s announce.DSRPort) bool { return s.AddrPort == at }); i >= 0 {
		s = &all[i]
	}
	return s, obstacle
}
