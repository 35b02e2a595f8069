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

// NTLM and Negotiate authenticate a connection, not a request (RFC 4559, section 6). Such credentials must therefore
// never be sent over a shared backend connection. Instead, the client gets a private copy of the Endpoint with its own
// connections.

// Downstream identifies the client of a request, so that its NTLM-authenticated backend connections can be found again.
// With the zero value, such connections are not reused.
type Downstream struct {
	Request *message.Request // the client's original request
	Addr    netip.Addr       // the client's address; behind a trusted proxy, the forwarded address
}

// hasConnectionAuth reports whether a request uses an authentication scheme that a backend may bind to the connection.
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

// loginKey distinguishes the users that share one client connection. It includes X-Forwarded-For even if that header is
// not trusted, because any downstream proxy may use one connection for several clients.
type loginKey struct {
	pool         *Pool
	client       netip.Addr
	forwardedFor [sha256.Size]byte
}

func (d Downstream) loginKey(p *Pool) loginKey {
	forwardedFor := d.Request.Header.Join("X-Forwarded-For")
	return loginKey{pool: p, client: d.Addr, forwardedFor: sha256.Sum256([]byte(forwardedFor))}
}

// ntlmLogin records the endpoint at which a user has authenticated.
type ntlmLogin struct {
	loginKey
	poolEndpoint    *Endpoint
	privateEndpoint *Endpoint // the user's own copy, which holds the authenticated connections
}

// maxLoginsPerConn limits the logins of one client connection. Beyond it the oldest login is evicted, and its user has
// to authenticate again.
const maxLoginsPerConn = 64

// ntlmLoginTable holds the logins of each client connection until that connection closes.
type ntlmLoginTable struct {
	mu     sync.Mutex
	byConn map[*message.Conn][]ntlmLogin
}

// findLoginEndpoint returns the endpoint of p at which the client has authenticated, or nil if there is none.
func (t *ntlmLoginTable) findLoginEndpoint(client Downstream, p *Pool) *Endpoint {
	// Skip the lock in the usual case: a connection without an OnClose callback has no logins.
	if client.Request == nil || !client.Request.Conn.HasCloseCallback() {
		return nil
	}

	key := client.loginKey(p)
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, l := range t.byConn[client.Request.Conn] {
		if l.loginKey == key {
			return l.poolEndpoint
		}
	}
	return nil
}

// beginRequest returns the client's private copy of the shared endpoint, and counts a request as in flight on it.
func (t *ntlmLoginTable) beginRequest(client Downstream, p *Pool, shared *Endpoint) *Endpoint {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Forget the login when the client's connection closes. Without an open client connection, use a temporary endpoint,
	// whose connections close when this request ends.
	if client.Request == nil || !client.Request.Conn.OnClose(t.forgetConn) {
		singleUse := p.newEndpoint(shared.backendKey)
		singleUse.beginRequest()
		singleUse.retire()
		return singleUse
	}

	// Reuse the user's login if it is at the same endpoint.
	key := client.loginKey(p)
	logins := t.byConn[client.Request.Conn]
	index := slices.IndexFunc(logins, func(l ntlmLogin) bool { return l.loginKey == key })
	if index >= 0 && logins[index].poolEndpoint == shared {
		logins[index].privateEndpoint.beginRequest()
		return logins[index].privateEndpoint
	}

	// Evict this user's login at another endpoint, or else the oldest login if the list is full.
	if index >= 0 || len(logins) == maxLoginsPerConn {
		evict := max(index, 0)                    // without a login index is -1, so evict the oldest
		go logins[evict].privateEndpoint.retire() // closing a TLS connection may block
		logins = slices.Delete(logins, evict, evict+1)
	}

	if t.byConn == nil {
		t.byConn = map[*message.Conn][]ntlmLogin{}
	}
	private := p.newEndpoint(shared.backendKey)
	t.byConn[client.Request.Conn] = append(logins, ntlmLogin{
		loginKey:        key,
		poolEndpoint:    shared,
		privateEndpoint: private,
	})
	private.beginRequest()
	return private
}

// forgetConn retires the private endpoints of a client connection that has closed.
func (t *ntlmLoginTable) forgetConn(conn *message.Conn) {
	t.mu.Lock()
	logins := t.byConn[conn]
	delete(t.byConn, conn)
	t.mu.Unlock()

	for _, l := range logins {
		l.privateEndpoint.retire()
	}
}

// sendAttempt sends the request to e once, over the client's private connections if it uses NTLM. If the attempt is
// canceled or times out, it starts probing the endpoint.
func (c *Call) sendAttempt(
	ctx context.Context, p *Pool, e *Endpoint, req *message.Request, res *message.Response,
) error {
	transport := e.transport
	if e == c.loginEndpoint || hasConnectionAuth(req.Header) {
		c.privateEndpoint = p.dialer.ntlmLogins.beginRequest(c.Downstream, p, e)
		transport = c.privateEndpoint.transport
	}

	err := transport.RoundTrip(ctx, req, res)
	if err != nil && (ctx.Err() != nil || IsTimeout(err)) {
		p.startProbing(e, c.Route)
	}
	return err
}
