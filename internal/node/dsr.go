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

// openRelayAndDSR creates the two components that forward packets to other nodes. The relay keeps connections open when
// a LoadBalancer IP moves, and the other implements direct server return. Their rules stay in the kernel after Close.
func (n *Node) openRelayAndDSR() error {
	cfg := n.cfg
	// Commit through the dataplane if there is one, so that it does not mistake these nftables changes for drift.
	var commit func(*nfnl.Batch) error
	if cfg.Dataplane != nil {
		commit = n.Commit
	}

	path, err := pass.New(pass.Config{
		Node:             cfg.Node,
		Commit:           commit,
		SetSupportsDSR:   cfg.LoadBalancer.SetSupportsDSR,
		OnObstacleChange: n.reportForwardingObstacle,
		Log:              cfg.Log,
	})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, path.Close)
	n.addComponent("path to other nodes", path.Run)

	// If minato's nftables tables exist, an earlier process served this node. That is not so for a node that was just
	// added to `minato up`, even if this process replaces an older one.
	hasTables, err := kernel.HasTables(n.netns)
	if err != nil {
		return err
	}

	n.relay, err = relay.New(relay.Config{
		Node:           cfg.Node.Name,
		Netns:          n.netns,
		Addr:           cfg.Node.Addrs[0],
		EgressPath:     path,
		HasPredecessor: hasTables && cfg.Sockets.HasPredecessor(),
		Warn:           n.eventRecorder("RelayUnavailable"),
		Log:            cfg.Log,
	})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.relay.Close)

	n.dsr, err = dsr.New(dsr.Config{
		Node:            cfg.Node,
		Commit:          commit,
		EgressPath:      path,
		SendsHeartbeats: cfg.LoadBalancer.SetSupportsDSR != nil,
		PredecessorDone: cfg.Sockets.PredecessorDone(),
		Warn:            n.eventRecorder("DirectServerReturnUnavailable"),
		Log:             cfg.Log,
	})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.dsr.Close)
	n.addServer(n.dsr.Name(), n.dsr.Run)
	return nil
}

// restoreRelayAndDSR repairs their rules before the dataplane repairs its own. Without them, the dataplane would give
// other nodes' connections to its endpoints, which reset them.
func (n *Node) restoreRelayAndDSR() {
	if n.dsr != nil {
		n.relay.Restore()
		n.dsr.Restore()
	}
}

// reportForwardingObstacle shows on the status board why the node cannot forward packets to other nodes. An empty
// string clears the note.
func (n *Node) reportForwardingObstacle(obstacle string) {
	note := ""
	if obstacle != "" {
		note = "the node cannot pass packets to other nodes, so it takes no part in direct server return, and " +
			"connections end when their IP moves to it: " + obstacle
		n.cfg.Log.Warn("cannot pass packets to other nodes", "reason", obstacle)
	}
	n.cfg.Board.SetNote(n.Name(), n.dsr.Name(), note)
}

// DSRStatus describes how the node distributes connections to a TCP port with direct server return, or why it does not.
func (n *Node) DSRStatus(at netip.AddrPort) explain.DSR {
	s, obstacle := n.findDSRPort(at)
	if s == nil {
		return explain.DSR{FallbackReason: obstacle}
	}
	return explain.DescribeDSR(*s)
}

// findDSRPort returns the direct server return state of a TCP port, or nil if the port does not use direct server
// return. obstacle then says why not, if that is known.
func (n *Node) findDSRPort(addr netip.AddrPort) (port *announce.DSRPort, obstacle string) {
	if n.dsr == nil {
		return nil, "it does not pass packets to other nodes"
	}

	ports, obstacle := n.dsr.DSRPorts(addr.Addr())
	if i := slices.IndexFunc(ports, func(p announce.DSRPort) bool { return p.AddrPort == addr }); i >= 0 {
		port = &ports[i]
	}
	return port, obstacle
}
