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
	mu       sync.Mutex
	byServer map[Server]*Pool
}

// ServerPool returns the pool of a server.
func (r *Resolver) ServerPool(s Server) (*Pool, error) {
	pools := &r.servers
	pools.mu.Lock()
	defer pools.mu.Unlock()

	if p := pools.byServer[s]; p != nil {
		return p, nil
	}

	name, upstream, err := route.ParseServerURL(s.URL)
	if err != nil {
		return nil, err
	}
	if evicted := evictIfFull(&pools.byServer); evicted != nil {
		evicted.applyPlan(nil)
	}

	p := newPool(r.Dialer, upstream)
	p.server, pools.byServer[s] = s, p
	p.applyPlan(&route.Pool{External: name})
	return p, nil
}

// Close ends the connections to all servers.
func (r *Resolver) Close() {
	r.servers.mu.Lock()
	defer r.servers.mu.Unlock()
	for _, p := range r.servers.byServer {
		p.applyPlan(nil)
	}
	clear(r.servers.byServer)
}
