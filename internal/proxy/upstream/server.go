package upstream

import (
	"cmp"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"

	"minato/internal/model"
	"minato/internal/route"
)

// Server is a server that is named by a URL, such as one for authentication.
type Server struct {
	URL string // without a path, such as "https://example.com"
	// Namespace and Class are those of the Ingress that names it. Without a namespace, no name leads to this proxy.
	Namespace, Class string
	Requested        bool // its host is the one that a client has asked this proxy for
	// Verify demands a valid certificate of servers outside of the cluster. Those inside rarely have one that anybody
	// else trusts.
	Verify bool
}

// serverPools has the pools of Servers. They are not planned, because a URL can have the host of a request.
type serverPools struct {
	mu  sync.Mutex
	all map[Server]*Pool
}

// Pool returns the pool of a server.
func (n *Names) Pool(s Server) (*Pool, error) {
	pools := &n.servers
	pools.mu.Lock()
	defer pools.mu.Unlock()
	if p := pools.all[s]; p != nil {
		return p, nil
	}
	name, upstream, err := parseServer(s.URL)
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

func parseServer(address string) (name route.External, upstream model.Upstream, err error) {
	u, err := url.Parse(address)
	if err != nil {
		return name, upstream, err
	}
	host, number := strings.ToLower(u.Hostname()), cmp.Or(u.Port(), "80")
	switch u.Scheme {
	case "https":
		upstream, number = model.Upstream{Protocol: model.HTTPS, ServerName: host}, cmp.Or(u.Port(), "443")
	case "http":
	default:
		return name, upstream, fmt.Errorf("unsupported protocol %q", u.Scheme)
	}
	port, err := strconv.ParseUint(number, 10, 16)
	return route.External{Host: host, Port: uint16(port)}, upstream, err
}

// Close ends the connections to all servers.
func (n *Names) Close() {
	n.servers.mu.Lock()
	defer n.servers.mu.Unlock()
	for _, p := range n.servers.all {
		p.update(nil)
	}
	clear(n.servers.all)
}
