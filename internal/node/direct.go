package node

import (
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
