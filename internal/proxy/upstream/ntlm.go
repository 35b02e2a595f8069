package upstream

import (
	"context"
	"crypto/sha256"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"minato/internal/proxy/message"
)

// With NTLM and Negotiate, a backend logs in a connection and not a request (RFC 4559, section 6). So such credentials
// never travel over a shared connection. Their client gets a private copy of the Endpoint, with its own connections.

// Downstream says whom a request is for. With the zero value, a connection that has logged in is not used again.
type Downstream struct {
	Request *message.Request // as the client has sent it
	Addr    netip.Addr       // behind a trusted proxy, the one that this names
}

// bindsConnection reports whether a request has credentials that a backend may remember for its connection.
func bindsConnection(h message.Header) bool {
	for i := range h {
		if !h[i].Is("Authorization") && !h[i].Is("Proxy-Authorization") {
			continue
		}
		value := strings.TrimLeft(h[i].Value, " \t")
		for _, scheme := range [...]string{"NTLM", "Negotiate", "Nego2", "Kerberos", "CredSSP"} {
			if len(value) >= len(scheme) && strings.EqualFold(value[:len(scheme)], scheme) {
				return true
			}
		}
	}
	return false
}

// loginKey tells the logins of one connection apart. It has X-Forwarded-For even if that is not trusted, because any
// proxy in front may use its connection for several clients.
type loginKey struct {
	pool         *Pool
	client       netip.Addr
	forwardedFor [sha256.Size]byte
}

func (c Downstream) key(p *Pool) loginKey {
	return loginKey{p, c.Addr, sha256.Sum256([]byte(c.Request.Header.Join("X-Forwarded-For")))}
}

type login struct {
	loginKey
	shared, private *Endpoint
}

// maxLogins is for one connection of a client. The oldest login makes room, and its user logs in again.
const maxLogins = 64

// logins has the private endpoints for each connection of a client, until that ends.
type logins struct {
	mu     sync.Mutex
	byConn map[*message.Conn][]login
}

// endpointOf returns the shared endpoint at which a client has logged in; nil if there is none.
func (all *logins) endpointOf(c Downstream, p *Pool) *Endpoint {
	if c.Request == nil || !c.Request.Conn.HasOnClose() {
		return nil
	}
	key := c.key(p)
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, l := range all.byConn[c.Request.Conn] {
		if l.loginKey == key {
			return l.shared
		}
	}
	return nil
}

// begin returns the client's private copy of an endpoint, and counts a request there.
func (all *logins) begin(c Downstream, p *Pool, shared *Endpoint) *Endpoint {
	all.mu.Lock()
	defer all.mu.Unlock()

	if c.Request == nil || !c.Request.Conn.OnClose(all.forget) {
		once := p.newEndpoint(shared.backendKey)
		once.begin()
		once.retire()
		return once
	}

	key := c.key(p)
	have := all.byConn[c.Request.Conn]
	at := slices.IndexFunc(have, func(l login) bool { return l.loginKey == key })
	if at < 0 || have[at].shared != shared {
		old := max(at, 0)
		if at >= 0 || len(have) == maxLogins {
			go have[old].private.retire() // closing TLS may block
			have = slices.Delete(have, old, old+1)
		}
		if all.byConn == nil {
			all.byConn = map[*message.Conn][]login{}
		}
		at, have = len(have), append(have, login{key, shared, p.newEndpoint(shared.backendKey)})
		all.byConn[c.Request.Conn] = have
	}

	have[at].private.begin()
	return have[at].private
}

func (all *logins) forget(conn *message.Conn) {
	all.mu.Lock()
	ended := all.byConn[conn]
	delete(all.byConn, conn)
	all.mu.Unlock()
	for _, l := range ended {
		l.private.retire()
	}
}

// send makes one attempt at an endpoint of a pool.
func (c *Call) send(ctx context.Context, p *Pool, e *Endpoint, req *message.Request, res *message.Response) error {
	transport := e.transport
	if e == c.loggedIn || bindsConnection(req.Header) {
		c.private = p.dialer.logins.begin(c.Downstream, p, e)
		transport = c.private.transport
	}
	err := transport.RoundTrip(ctx, req, res)
	if err != nil && (ctx.Err() != nil || IsTimeout(err)) {
		p.suspect(e, c.Route)
	}
	return err
}
