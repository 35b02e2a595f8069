package node

import "minato/internal/model/observed"

// Observe returns what the node's HTTP proxy and DNS server have recently seen.
func (n *Node) Observe() observed.Report {
	r := observed.Report{Reporter: n.Name(), Node: n.Name(), ServesHTTP: n.ingress != nil, ServesDNS: n.cfg.DNS != nil}
	if r.ServesHTTP {
		r.Requests, r.IsIncomplete = n.ingress.RecentRequests()
	}
	if r.ServesDNS {
		names, incomplete := n.cfg.DNS.server.FailedNames()
		r.FailedNames = names
		r.IsIncomplete = r.IsIncomplete || incomplete
	}
	return r
}
