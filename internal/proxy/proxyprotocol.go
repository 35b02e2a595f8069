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

// proxyHeaderTimeout is the default timeout for reading a PROXY protocol header, as in ingress-nginx.
const proxyHeaderTimeout = 5 * time.Second

// proxyHeaderPolicy controls how to treat the PROXY protocol header with which a load balancer passes on its client's
// address. Versions 1 and 2 are supported; see doc/proxy-protocol.txt at haproxy.org.
type proxyHeaderPolicy struct {
	timeout           time.Duration
	trustAddresses    bool                          // use the addresses in the header
	allowMissing      bool                          // accept a connection without a header
	isTrustedByConfig func(*model.ProxyConfig) bool // rechecks the trust after the settings have changed
}

// acceptProxyHeader reads the PROXY protocol header of a new connection, if its peer is expected to send one.
func (s *Server) acceptProxyHeader(conn *clientConn, cfg *model.ProxyConfig) error {
	policy, expected := s.proxyHeaderPolicyFor(conn.meta.Peer, cfg)
	if !expected {
		return nil
	}

	// The settings can change while the connection is open, so let each request check that the peer is still trusted.
	peer := conn.meta.SocketAddr
	policy.isTrustedByConfig = func(current *model.ProxyConfig) bool {
		currentPolicy, stillExpected := s.proxyHeaderPolicyFor(peer, current)
		return stillExpected && currentPolicy.trustAddresses
	}

	var err error
	conn.Conn, err = policy.readHeader(conn.Conn, conn.meta)
	return err
}

// proxyHeaderPolicyFor reports whether peer must send a PROXY protocol header, and how to treat that header. cfg holds
// the port's settings, and may be nil. The header is never auto-detected, because any client could then spoof its
// address.
func (s *Server) proxyHeaderPolicyFor(
	peer netip.Addr, cfg *model.ProxyConfig,
) (policy proxyHeaderPolicy, expected bool) {
	policy.timeout = proxyHeaderTimeout
	if cfg != nil {
		policy.timeout = cmp.Or(cfg.ClientTimeouts.ProxyProtocolHeader, policy.timeout)
	}

	// Use the proxy-wide list of trusted load balancers if it is set. Also use it, even if it is empty, for a port without
	// settings and for the address that all classes share.
	globalRanges := s.cfg.ProxyProtocol
	if len(globalRanges) > 0 || cfg == nil || cfg.Placement == model.AtSharedAddress {
		policy.trustAddresses = true
		return policy, model.PrefixesContain(globalRanges, peer.WithZone(""))
	}

	// Otherwise the class or Gateway decides. An ingress-nginx class that enables the protocol expects the header from
	// every peer, but uses it only from trusted ones.
	policy.trustAddresses = model.PrefixesContain(cfg.TrustedProxies.Ranges, peer.WithZone(""))
	// For an auth-url that names one of its own hosts, the proxy connects to itself without a header.
	policy.allowMissing = slices.Contains(s.cfg.Addrs, peer)
	if !cfg.IsTakenOver() { // not an ingress-nginx class, so only trusted peers send a header
		return policy, cfg.TrustedProxies.ProxyProtocol && policy.trustAddresses
	}
	return policy, cfg.TrustedProxies.ProxyProtocol
}

// readHeader consumes the PROXY protocol header from c, and stores its addresses in meta if the peer is trusted. It
// returns a connection that continues after the header.
func (p proxyHeaderPolicy) readHeader(c net.Conn, meta *message.Conn) (_ net.Conn, err error) {
	if err := c.SetReadDeadline(time.Now().Add(p.timeout)); err != nil {
		return nil, err
	}

	r := bufio.NewReaderSize(c, 128)
	if !p.allowMissing || !lacksProxyHeader(r) {
		var src, dst netip.AddrPort
		src, dst, err = readProxyHeader(r)
		if src.IsValid() && p.trustAddresses {
			meta.Peer = src.Addr().Unmap()
			meta.PeerPort = src.Port()
			meta.LocalPort = dst.Port()
			meta.TrustsProxyHeader = p.isTrustedByConfig
		}
	}

	// r may have read past the header, so put those bytes back.
	buffered, _ := r.Peek(r.Buffered())
	return wire.WithPrefix(c, buffered), err
}

// lacksProxyHeader reports whether r starts with something other than a PROXY protocol header. It peeks at 12 bytes;
// every HTTP request and TLS handshake is at least that long.
func lacksProxyHeader(r *bufio.Reader) bool {
	start, err := r.Peek(len(proxyV2Signature))
	return err == nil && !bytes.Equal(start, proxyV2Signature) && !bytes.HasPrefix(start, []byte("PROXY "))
}

var (
	proxyV2Signature = []byte("\r\n\r\n\x00\r\nQUIT\n")
	errProxyHeader   = errors.New("the load balancer did not begin with a header of the PROXY protocol")
)

// maxProxyV1Length is the maximum length of a version 1 header, including the CRLF.
const maxProxyV1Length = 107

// readProxyHeader consumes exactly one PROXY protocol header of version 1 or 2. The addresses are zero if the load
// balancer has no client to report, as for its own health checks. A version 1 header must fit in r's buffer.
func readProxyHeader(r *bufio.Reader) (src, dst netip.AddrPort, err error) {
	start, err := r.Peek(len(proxyV2Signature))
	if err != nil {
		return src, dst, err
	}
	if bytes.Equal(start, proxyV2Signature) {
		return readProxyHeaderV2(r)
	}
	return readProxyHeaderV1(r)
}

// readProxyHeaderV1 reads a text header, such as "PROXY TCP4 192.0.2.1 192.0.2.2 56324 443\r\n".
func readProxyHeaderV1(r *bufio.Reader) (src, dst netip.AddrPort, err error) {
	line, err := r.ReadSlice('\n')
	if err != nil || len(line) > maxProxyV1Length {
		return src, dst, errors.Join(errProxyHeader, err)
	}

	text, hasCRLF := strings.CutSuffix(string(line), "\r\n")
	fields := strings.Split(text, " ")
	if !hasCRLF || fields[0] != "PROXY" || len(fields) < 2 {
		return src, dst, errProxyHeader
	}

	protocol := fields[1]
	if protocol == "UNKNOWN" {
		return src, dst, nil
	}
	if len(fields) != 6 || (protocol != "TCP4" && protocol != "TCP6") {
		return src, dst, errProxyHeader
	}

	src, srcErr := netip.ParseAddrPort(net.JoinHostPort(fields[2], fields[4]))
	dst, dstErr := netip.ParseAddrPort(net.JoinHostPort(fields[3], fields[5]))
	wrongFamily := src.Addr().Is4() != (protocol == "TCP4")
	if srcErr != nil || dstErr != nil || wrongFamily || src.Addr().Zone() != "" {
		return netip.AddrPort{}, netip.AddrPort{}, errProxyHeader
	}
	return src, dst, nil
}

// Fields of the binary header of PROXY protocol version 2.
const (
	proxyV2FixedSize    = 16 // signature, command, address family and length
	proxyV2CommandLocal = 0x20
	proxyV2CommandProxy = 0x21
	proxyV2FamilyUnspec = 0
	proxyV2FamilyTCP4   = 0x11
	proxyV2FamilyTCP6   = 0x21
)

// readProxyHeaderV2 reads a binary header. It skips any TLV extensions.
func readProxyHeaderV2(r *bufio.Reader) (src, dst netip.AddrPort, err error) {
	fixed, err := r.Peek(proxyV2FixedSize)
	if err != nil {
		return src, dst, err
	}
	// The first 12 bytes are the signature. length counts the bytes after the fixed part.
	command := fixed[12]
	family := fixed[13]
	length := int(binary.BigEndian.Uint16(fixed[14:]))

	// The load balancer's own connections, such as health checks, have no addresses to read.
	isLocal := command == proxyV2CommandLocal || (command == proxyV2CommandProxy && family == proxyV2FamilyUnspec)
	if !isLocal {
		addrSize := map[byte]int{proxyV2FamilyTCP4: 4, proxyV2FamilyTCP6: 16}[family]
		blockSize := 2*addrSize + 4 // two addresses and two ports
		if command != proxyV2CommandProxy || addrSize == 0 || length < blockSize {
			return src, dst, errProxyHeader
		}

		header, err := r.Peek(proxyV2FixedSize + blockSize)
		if err != nil {
			return src, dst, err
		}
		addrs := header[proxyV2FixedSize:]
		ports := addrs[2*addrSize:]
		srcIP, _ := netip.AddrFromSlice(addrs[:addrSize])
		dstIP, _ := netip.AddrFromSlice(addrs[addrSize : 2*addrSize])
		src = netip.AddrPortFrom(srcIP.Unmap(), binary.BigEndian.Uint16(ports))
		dst = netip.AddrPortFrom(dstIP.Unmap(), binary.BigEndian.Uint16(ports[2:]))
	}

	// So far the header was only peeked at. Now consume it, including any extensions.
	_, err = r.Discard(proxyV2FixedSize + length)
	return src, dst, err
}
