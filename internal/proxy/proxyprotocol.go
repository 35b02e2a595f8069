package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// proxyHeaderTimeout is how long a header may take, as in ingress-nginx.
const proxyHeaderTimeout = 5 * time.Second

// proxyHeaderPolicy is a peer whose connections begin with a header of the PROXY protocol (haproxy.org, doc/proxy-protocol.txt),
// version 1 or 2, in which it names its client.
type proxyHeaderPolicy struct {
	timeout   time.Duration // for the header
	trusted   bool
	optional  bool                          // the header may be missing
	trustedBy func(*model.ProxyConfig) bool // see message.Conn.Believes
}

// proxyHeaderPolicyFor says whether a peer must send a header at the port of a class, which may be nil. The peer's address or the
// port decides that, because guessing would let clients choose their address.
func (s *Server) proxyHeaderPolicyFor(peer netip.Addr, class *model.ProxyConfig) (b proxyHeaderPolicy, expected bool) {
	b.timeout = proxyHeaderTimeout
	if class != nil {
		b.timeout = cmp.Or(class.ClientTimeouts.ProxyHeader, b.timeout)
	}
	if ranges := s.cfg.ProxyProtocol; len(ranges) > 0 || class == nil || class.Placement == model.AtSharedAddress {
		b.trusted = true
		return b, model.PrefixesContain(ranges, peer)
	}

	// The proxy itself sends none when it asks one of its own hosts for auth-url.
	b.trusted, b.optional = model.PrefixesContain(class.TrustedProxies.Ranges, peer.WithZone("")),
		slices.Contains(s.cfg.Addrs, peer)
	if !class.IsTakenOver() { // as with the flag, other clients connect directly
		return b, class.TrustedProxies.ProxyProtocol && b.trusted
	}
	return b, class.TrustedProxies.ProxyProtocol
}

// readHeader reads the header, and returns the connection without it.
func (b proxyHeaderPolicy) readHeader(c net.Conn, about *message.Conn) (rest net.Conn, err error) {
	if err := c.SetReadDeadline(time.Now().Add(b.timeout)); err != nil {
		return nil, err
	}

	r := bufio.NewReaderSize(c, 128)
	if !b.optional || !lacksProxyHeader(r) {
		var from, to netip.AddrPort
		if from, to, err = readProxyHeader(r); from.IsValid() && b.trusted {
			about.Peer = from.Addr().Unmap()
			about.PeerPort = from.Port()
			about.LocalPort = to.Port()
			about.TrustsProxyHeader = b.trustedBy
		}
	}

	buffered, _ := r.Peek(r.Buffered())
	return wire.WithPrefix(c, buffered), err
}

// lacksProxyHeader reports whether the first bytes are not those of a header. No request or handshake is shorter.
func lacksProxyHeader(r *bufio.Reader) bool {
	start, err := r.Peek(len(proxyV2Signature))
	return err == nil && !bytes.Equal(start, proxyV2Signature) && !bytes.HasPrefix(start, []byte("PROXY "))
}

var (
	proxyV2Signature = []byte("\r\n\r\n\x00\r\nQUIT\n")
	errProxyHeader   = errors.New("the load balancer did not begin with a header of the PROXY protocol")
)

// maxProxyV1Length is the longest header of version 1, with its end.
const maxProxyV1Length = 107

// readProxyHeader reads a header, and nothing after it. The addresses are zero if the load balancer speaks for itself,
// as in health checks. The reader's buffer bounds what is read of a header of version 1.
func readProxyHeader(r *bufio.Reader) (from, to netip.AddrPort, err error) {
	start, err := r.Peek(len(proxyV2Signature))
	if err != nil {
		return from, to, err
	}
	if bytes.Equal(start, proxyV2Signature) {
		return readProxyHeaderV2(r)
	}

	line, err := r.ReadSlice('\n')
	if err != nil || len(line) > maxProxyV1Length {
		return from, to, errors.Join(errProxyHeader, err)
	}

	text, ok := strings.CutSuffix(string(line), "\r\n")
	f := strings.Split(text, " ")
	switch {
	case !ok || f[0] != "PROXY" || len(f) < 2:
		return from, to, errProxyHeader
	case f[1] == "UNKNOWN":
		return from, to, nil
	case len(f) != 6 || (f[1] != "TCP4" && f[1] != "TCP6"):
		return from, to, errProxyHeader
	}

	from, err = netip.ParseAddrPort(net.JoinHostPort(f[2], f[4]))
	to, toErr := netip.ParseAddrPort(net.JoinHostPort(f[3], f[5]))
	if err != nil || toErr != nil || from.Addr().Is4() != (f[1] == "TCP4") || from.Addr().Zone() != "" {
		return netip.AddrPort{}, netip.AddrPort{}, errProxyHeader
	}
	return from, to, nil
}

func readProxyHeaderV2(r *bufio.Reader) (from, to netip.AddrPort, err error) {
	const fixed = 16
	head, err := r.Peek(fixed)
	if err != nil {
		return from, to, err
	}

	command, family, length := head[12], head[13], int(binary.BigEndian.Uint16(head[14:]))
	size := map[byte]int{0x11: 4, 0x21: 16}[family] // of an address: TCP over IPv4, over IPv6
	local := command == 0x20 || (command == 0x21 && family == 0)
	if !local && (command != 0x21 || size == 0 || length < 2*size+4) {
		return from, to, errProxyHeader
	}

	if !local {
		all, err := r.Peek(fixed + 2*size + 4)
		if err != nil {
			return from, to, err
		}
		addrs, ports := all[fixed:], all[fixed+2*size:]
		source, _ := netip.AddrFromSlice(addrs[:size])
		target, _ := netip.AddrFromSlice(addrs[size : 2*size])
		from = netip.AddrPortFrom(source.Unmap(), binary.BigEndian.Uint16(ports))
		to = netip.AddrPortFrom(target.Unmap(), binary.BigEndian.Uint16(ports[2:]))
	}

	_, err = r.Discard(fixed + length) // with the extensions (TLV)
	return from, to, err
}
