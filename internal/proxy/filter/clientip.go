package filter

import (
	"cmp"
	"net/http"
	"net/netip"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/route"
)

// origin describes the client and how it sent its request, as ingress-nginx reports it to backends. Behind a trusted
// proxy, the values come from that proxy's forwarding headers.
type origin struct {
	clientAddr netip.Addr // without an IPv6 zone
	clientIP   string     // clientAddr as a string
	scheme     string     // "http" or "https"
	host       string     // as the client sent it, including any port
	port       string     // the port that the client connected to
	allowHSTS  bool       // the response may carry Strict-Transport-Security
}

// identifyClient sets the request's origin from its connection, and from its headers if the peer is a trusted proxy.
func identifyClient(x *exchange) bool {
	chain := x.chain
	conn := x.in.Conn
	x.origin = origin{
		clientAddr: conn.Peer.WithZone(""), // netip.Prefix never matches an address with a zone
		clientIP:   conn.PeerString,
		scheme:     "http",
		host:       x.in.Host,
		port:       chain.httpPort,
	}
	if conn.TLS {
		x.scheme = "https"
		x.port = chain.httpsPort
	}
	if x.gateway != nil {
		x.port = x.gateway.PublicPortString
	}
	if !conn.TLS && conn.LocalPort == route.DefaultPorts.HTTPS { // the load balancer has terminated TLS
		x.scheme = "https"
		x.port = "443"
	}

	if model.PrefixesContain(chain.TrustedProxies, x.clientAddr) {
		x.applyForwardedHeaders("X-Forwarded-For", chain.TrustedProxies)
	}

	x.allowHSTS = x.scheme == "https"
	return false
}

// rejectDistrustedProxy responds with 421 if the client's address comes from a PROXY protocol header that the Ingress
// port has stopped trusting since the connection was opened.
func (x *exchange) rejectDistrustedProxy(port uint16) (answered bool) {
	isTrusted := x.in.Conn.TrustsProxyHeader
	if isTrusted == nil || isTrusted(x.routes.Plan.Port(port).ProxyConfig) {
		return false
	}

	x.response.CloseConn = true
	return x.reject(model.CauseMisdirected, http.StatusMisdirectedRequest,
		"The settings of this connection have changed. Open a new one.")
}

// applyForwardedHeaders updates the origin from the given client address header and from X-Forwarded-Proto, -Host and
// -Port. Call it only if the peer is a trusted proxy, because any other peer can forge these headers.
func (x *exchange) applyForwardedHeaders(header string, trusted []netip.Prefix) {
	x.applyForwardedFor(header, trusted)

	switch strings.ToLower(x.in.Header.Get("X-Forwarded-Proto")) {
	case "http":
		x.scheme = "http"
		x.port = "80"
	case "https":
		x.scheme = "https"
		x.port = "443"
	}

	x.applyForwardedHostAndPort()
}

// applyForwardedFor takes the client address from a header such as X-Forwarded-For. Each proxy appends the address of
// its peer, so the list is read from the right. The first untrusted address is the client; earlier ones may be forged.
func (x *exchange) applyForwardedFor(header string, trusted []netip.Prefix) {
	hops := x.in.Header.Join(header)
	for model.PrefixesContain(trusted, x.clientAddr) {
		// Take the last entry off the list. separator is -1 if only one entry is left.
		hops = strings.TrimRight(hops, ", \t")
		separator := strings.LastIndexAny(hops, ", \t")
		addr, ok := parseForwardedAddr(hops[separator+1:])
		if !ok {
			return
		}

		x.clientAddr = addr.Unmap().WithZone("")
		x.clientIP = x.clientAddr.String()
		hops = hops[:max(separator, 0)]
	}
}

// parseForwardedAddr parses one entry of X-Forwarded-For. Some proxies include a port, which is dropped.
func parseForwardedAddr(hop string) (netip.Addr, bool) {
	if addr, err := netip.ParseAddr(hop); err == nil {
		return addr, true
	}
	addrPort, err := netip.ParseAddrPort(hop)
	return addrPort.Addr(), err == nil
}

// applyForwardedHostAndPort updates the origin from X-Forwarded-Host and X-Forwarded-Port, if they are present.
func (x *exchange) applyForwardedHostAndPort() {
	port, err := strconv.ParseUint(x.in.Header.Get("X-Forwarded-Port"), 10, 16)
	if err == nil {
		x.port = strconv.Itoa(int(port))
	}

	host, _, _ := strings.Cut(x.in.Header.Get("X-Forwarded-Host"), ",")
	x.host = cmp.Or(strings.TrimSpace(host), x.host)
}
