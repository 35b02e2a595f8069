package upstream

import (
	"sync"

	"minato/internal/route"
)

// Server describes an upstream that is given by a URL instead of a Service, such as an external authentication server.
type Server struct {
	URL string // without a path, such as "https://example.com"
	// Namespace and Class are those of the Ingress that refers to the server. They are needed to recognize a URL that this
	// proxy serves itself. If Namespace is empty, no such check is made.
	Namespace, Class  string
	HostIsFromRequest bool // the URL's host comes from the client's request
	// VerifyTLS requires a valid certificate from servers outside the cluster. Servers inside it are exempt, because they
	// rarely have a publicly trusted certificate.
	VerifyTLS bool
}

// serverPools holds the pool of each Server. These pools are created on demand and not from the plan, because a URL can
// contain the host of a request.
type serverPools struct {
	mu       sync.Mutex
	byServer map[Server]*Pool
}

// ServerPool returns the pool for a server, and creates it on first use.
func (r *Resolver) ServerPool(s Server) (*Pool, error) {
	pools := &r.serverPools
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
	p.server = s
	pools.byServer[s] = p
	p.applyPlan(&route.Pool{External: name})
	return p, nil
}

// Close closes the pools of all servers.
func (r *Resolver) Close() {
	r.serverPools.mu.Lock()
	defer r.serverPools.mu.Unlock()

	for _, p := range r.serverPools.byServer {
		p.applyPlan(nil)
	}
	clear(r.serverPools.byServer)
}
