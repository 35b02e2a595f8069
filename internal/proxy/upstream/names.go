package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/nethttp"
	"minato/internal/route"
	"minato/internal/route/table"
)

// Names finds the servers that Ingresses name by a URL, such as those for authentication: a host of this proxy, a
// Service of the cluster, or any other.
type Names struct {
	Dialer *Dialer
	Domain string // of the cluster
	Plan   func() *route.Plan
	// Own returns where this proxy takes the requests for port 80 or 443; the zero value if it does not.
	Own func(port uint16) netip.AddrPort
}

// Asker sends requests to such servers, and needs only the heads of their responses.
type Asker struct {
	names  *Names
	client *nethttp.Client
	cache  answerCache
}

// NewAsker returns an Asker. With verify, servers outside of the cluster need a valid certificate. Those inside rarely
// have one that anybody else trusts.
func (n *Names) NewAsker(verify bool) *Asker {
	dial := func(ctx context.Context, addr string, secure bool) (net.Conn, error) {
		host, found, inside, err := n.resolve(ctx, addr)
		var config *tls.Config
		if secure {
			config = &tls.Config{ServerName: host, InsecureSkipVerify: inside || !verify}
		}
		for _, a := range found {
			var c net.Conn
			if c, _, err = n.Dialer.dial(ctx, a, model.Upstream{}, config); err == nil {
				return c, nil
			}
		}
		return nil, err
	}
	return &Asker{names: n, client: nethttp.NewNamedClient(dial, maxIdleTime)}
}

// maxDropped is how much of a body is read, so that its connection can be kept.
const maxDropped = 32 << 10

// Ask sends a request to a server such as "https://example.com", and returns the head of the response.
func (a *Asker) Ask(ctx context.Context, server string, req *message.Request) (int, message.Header, error) {
	ctx, cancel := context.WithTimeout(ctx, a.names.Dialer.Silence)
	defer cancel()
	var res message.Response
	if err := a.client.Send(ctx, server, req, &res); err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()
	_, _ = io.CopyN(io.Discard, res.Body.Stream, maxDropped) // after an error, the connection is just not kept
	return res.Status, res.Header, nil
}

// Close closes the idle connections.
func (a *Asker) Close() { a.client.CloseIdle() }

var errNoAddress = errors.New("it has no address that an Ingress may use")

// resolve returns the addresses for a host with a port. inside reports whether they are in the cluster.
func (n *Names) resolve(ctx context.Context, addr string) (host string, found []netip.AddrPort, inside bool,
	err error) {
	host, number, err := net.SplitHostPort(addr)
	if err != nil {
		return "", nil, false, err
	}
	port, err := strconv.ParseUint(number, 10, 16)
	if err != nil {
		return "", nil, false, fmt.Errorf("port %q: %w", number, err)
	}
	plan, own := n.Plan(), n.Own(uint16(port))
	if own.IsValid() && plan.Port(route.IngressPort(false)).Serves(table.Hostname(host)) {
		return host, []netip.AddrPort{own}, true, nil
	}
	// nginx looks these names up without search domains, so a namespace "com" cannot answer for "example.com".
	l := plan.Locate(route.External{Host: strings.ToLower(host), Port: uint16(port)}, model.TCP, n.Domain, false)
	if found, err = n.addresses(ctx, host, l); l.Outside.Host == "" {
		rand.Shuffle(len(found), func(i, j int) { found[i], found[j] = found[j], found[i] })
	}
	return host, found, l.Service, err
}

// External returns the addresses for the name of an ExternalName Service. As in ingress-nginx, those of IPv6 count only
// if there is none of IPv4.
func (n *Names) External(ctx context.Context, e route.External, protocol model.Protocol) ([]netip.AddrPort, error) {
	found, err := n.addresses(ctx, e.Host, n.Plan().Locate(e, protocol, n.Domain, true))
	if slices.ContainsFunc(found, func(a netip.AddrPort) bool { return a.Addr().Is4() }) {
		found = slices.DeleteFunc(found, func(a netip.AddrPort) bool { return a.Addr().Is6() })
	}
	return found, err
}

// addresses is the only place where a name becomes addresses. Callers connect to these and never to the name, so no
// later answer of DNS gets past the check.
func (n *Names) addresses(ctx context.Context, host string, l route.Located) ([]netip.AddrPort, error) {
	found := l.Addrs
	if l.Outside.Host != "" {
		addrs, err := n.Dialer.lookUp(ctx, l.Outside.Host)
		if err != nil {
			return nil, err
		}
		for _, a := range addrs {
			if model.MayReach(a) {
				found = append(found, netip.AddrPortFrom(a.Unmap(), l.Outside.Port))
			}
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("connect to %s: %w", host, errNoAddress)
	}
	return found, nil
}
