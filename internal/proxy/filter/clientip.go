package filter

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/route"
)

// origin says how a client has sent its request, as ingress-nginx tells it to backends. If a trusted proxy is in
// between, it is what that one says.
type origin struct {
	clientAddr netip.Addr // of the client, without a zone
	clientIP   string     // the same as a text
	scheme     string     // http or https
	host       string     // with the port, as the client has written it
	port       string     // the port that the client has connected to
	allowHSTS  bool       // browsers may be told to insist on HTTPS
}

// identifyClient finds the origin of a request.
func identifyClient(x *exchange) bool {
	c := x.chain
	conn := x.in.Conn
	x.origin = origin{clientAddr: conn.Peer, clientIP: conn.PeerString, scheme: "http", host: x.in.Host, port: c.httpPort}
	if conn.TLS {
		x.scheme = "https"
		x.port = c.httpsPort
	}
	if x.gateway != nil {
		x.port = x.gateway.PublicString
	}
	if !conn.TLS && conn.LocalPort == route.DefaultPorts.HTTPS {
		x.scheme, x.port = "https", "443" // the load balancer has terminated TLS
	}

	if model.PrefixesContain(c.TrustedProxies, x.clientAddr) {
		x.trustForwarded("X-Forwarded-For", c.TrustedProxies)
	}

	x.clientAddr = x.clientAddr.WithZone("") // no range contains an address with a zone
	x.allowHSTS = x.scheme == "https"
	return false
}

// trustForwarded reads a header with addresses, and X-Forwarded-Proto, -Host and -Port. Anybody but a trusted proxy
// can write anything there.
func (x *exchange) trustForwarded(header string, trusted []netip.Prefix) {
	x.trustForwardedFor(header, trusted)
	switch strings.ToLower(x.in.Header.Get("X-Forwarded-Proto")) {
	case "http":
		x.scheme, x.port = "http", "80"
	case "https":
		x.scheme, x.port = "https", "443"
	}
	x.trustForwardedHostAndPort()
}

// trustForwardedFor finds the client in a header. Each proxy adds the address of its client at the end, and whoever is
// not trusted can invent those before its own.
func (x *exchange) trustForwardedFor(header string, trusted []netip.Prefix) {
	for hops := x.in.Header.Join(header); model.PrefixesContain(trusted, x.clientAddr); {
		hops = strings.TrimRight(hops, ", \t")
		gap := strings.LastIndexAny(hops, ", \t")
		hop := hops[gap+1:]
		addr, err := netip.ParseAddr(hop)
		if err != nil {
			withPort, err := netip.ParseAddrPort(hop) // some write the port too
			if err != nil {
				return
			}
			addr = withPort.Addr()
		}

		x.clientAddr = addr.Unmap().WithZone("")
		hops = hops[:max(gap, 0)]
		x.clientIP = x.clientAddr.String()
	}
}

func (x *exchange) trustForwardedHostAndPort() {
	if port, err := strconv.ParseUint(x.in.Header.Get("X-Forwarded-Port"), 10, 16); err == nil {
		x.port = strconv.Itoa(int(port))
	}
	host, _, _ := strings.Cut(x.in.Header.Get("X-Forwarded-Host"), ",")
	x.host = cmp.Or(strings.TrimSpace(host), x.host)
}
