package node

import (
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/direct"
)

// openDirect prepares direct server return. Its rules stay after Close.
func (n *Node) openDirect() (err error) {
	c := direct.Config{Node: n.cfg.Node, Join: n.cfg.LoadBalancer.SetSpreads, Alone: n.cfg.Sockets.Alone(),
		Warn: n.warn("DirectServerReturnUnavailable"), Log: n.cfg.Log}
	if n.cfg.Proxy != nil {
		c.Commit = n.Commit
	}
	if n.direct, err = direct.New(c); err != nil {
		return err
	}
	n.close = append(n.close, n.direct.Close)
	n.serve(n.direct.Name(), n.direct.Run)
	return nil
}

// Direct says how the node spreads the connections to a TCP port, or why it does not.
func (n *Node) Direct(at netip.AddrPort) explain.Direct {
	s, obstacle := n.spread(at)
	if s == nil {
		return explain.Direct{Fallback: obstacle}
	}
	return explain.DirectOf(*s)
}

// spread returns nil unless the node has direct server return for a TCP port.
func (n *Node) spread(at netip.AddrPort) (s *announce.Spread, obstacle string) {
	if n.direct == nil {
		return nil, "it does not pass packets to other nodes"
	}
	all, obstacle := n.direct.Spreads(at.Addr())
	if i := slices.IndexFunc(all, func(s announce.Spread) bool { return s.At == at }); i >= 0 {
		s = &all[i]
	}
	return s, obstacle
}
