package upstream

import (
	"sync"

	"minato/internal/route"
)

// Server is a server that is named by a URL, such as one for authentication.
type Server struct {
	URL string // without a path, such as "https://example.com"
	// Namespace and Class are those of the Ingress that names it. Without a namespace, no name leads to this proxy.
	Namespace, Class string
	IsRequestHost    bool // its host is the one that a client has asked this proxy for
	// VerifyTLS demands a valid certificate of servers outside of the cluster. Those inside rarely have one that anybody
	// else trusts.
	VerifyTLS bool
}

// serverPools has the pools of Servers. They are not planned, because a URL can have the host of a request.
type serverPools struct {
	mu  sync.Mutex
	all map[Server]*Pool
}

// ServerPool returns the pool of a server.
func (n *Resolver) ServerPool(s Server) (*Pool, error) {
	pools := &n.servers
	pools.mu.Lock()
	defer pools.mu.Unlock()

	if p := pools.all[s]; p != nil {
		return p, nil
	}

	name, upstream, err := route.ParseServerURL(s.URL)
	if err != nil {
		return nil, err
	}
	if dropped := makeRoom(&pools.all); dropped != nil {
		dropped.update(nil)
	}

	p := newPool(n.Dialer, upstream)
	p.server, pools.all[s] = s, p
	p.update(&route.Pool{External: name})
	return p, nil
}

// Close ends the connections to all servers.
func (n *Resolver) Close() {
	n.servers.mu.Lock()
	defer n.servers.mu.Unlock()
	for _, p := range n.servers.all {
		p.update(nil)
	}
	clear(n.servers.all)
}
