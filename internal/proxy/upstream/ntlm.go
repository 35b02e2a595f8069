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

// hasConnectionAuth reports whether a request has credentials that a backend may remember for its connection.
func hasConnectionAuth(h message.Header) bool {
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

func (d Downstream) loginKey(p *Pool) loginKey {
	return loginKey{p, d.Addr, sha256.Sum256([]byte(d.Request.Header.Join("X-Forwarded-For")))}
}

type login struct {
	loginKey
	shared, private *Endpoint
}

// maxLoginsPerConn is for one connection of a client. The oldest login makes room, and its user logs in again.
const maxLoginsPerConn = 64

// loginTable has the private endpoints for each connection of a client, until that ends.
type loginTable struct {
	mu     sync.Mutex
	byConn map[*message.Conn][]login
}

// sharedEndpoint returns the shared endpoint at which a client has logged in; nil if there is none.
func (t *loginTable) sharedEndpoint(client Downstream, p *Pool) *Endpoint {
	if client.Request == nil || !client.Request.Conn.HasOnClose() {
		return nil
	}
	key := client.loginKey(p)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.byConn[client.Request.Conn] {
		if l.loginKey == key {
			return l.shared
		}
	}
	return nil
}

// beginRequest returns the client's private copy of an endpoint, and counts a request there.
func (t *loginTable) beginRequest(client Downstream, p *Pool, shared *Endpoint) *Endpoint {
	t.mu.Lock()
	defer t.mu.Unlock()

	if client.Request == nil || !client.Request.Conn.OnClose(t.forgetConn) {
		once := p.newEndpoint(shared.backendKey)
		once.beginRequest()
		once.retire()
		return once
	}

	key := client.loginKey(p)
	have := t.byConn[client.Request.Conn]
	at := slices.IndexFunc(have, func(l login) bool { return l.loginKey == key })
	if at < 0 || have[at].shared != shared {
		old := max(at, 0)
		if at >= 0 || len(have) == maxLoginsPerConn {
			go have[old].private.retire() // closing TLS may block
			have = slices.Delete(have, old, old+1)
		}
		if t.byConn == nil {
			t.byConn = map[*message.Conn][]login{}
		}
		at, have = len(have), append(have, login{key, shared, p.newEndpoint(shared.backendKey)})
		t.byConn[client.Request.Conn] = have
	}

	have[at].private.beginRequest()
	return have[at].private
}

func (t *loginTable) forgetConn(conn *message.Conn) {
	t.mu.Lock()
	ended := t.byConn[conn]
	delete(t.byConn, conn)
	t.mu.Unlock()
	for _, l := range ended {
		l.private.retire()
	}
}

// sendAttempt makes one attempt at an endpoint of a pool.
func (c *Call) sendAttempt(ctx context.Context, p *Pool, e *Endpoint, req *message.Request, res *message.Response) error {
	transport := e.transport
	if e == c.loginEndpoint || hasConnectionAuth(req.Header) {
		c.privateEndpoint = p.dialer.logins.beginRequest(c.Downstream, p, e)
		transport = c.privateEndpoint.transport
	}
	err := transport.RoundTrip(ctx, req, res)
	if err != nil && (ctx.Err() != nil || IsTimeout(err)) {
		p.startProbing(e, c.Route)
	}
	return err
}
