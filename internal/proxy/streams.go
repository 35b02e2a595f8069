package proxy

import (
	"bufio"
	"cmp"
	"net"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/stream"
	"minato/internal/proxy/wire"
	"minato/internal/route"
)

// newStreamServer returns the server for the ports in the tcp-services and udp-services ConfigMaps of ingress-nginx.
func newStreamServer(s *Server) *stream.Server {
	return stream.New(stream.Config{
		Netns:               s.cfg.Netns,
		HandoverSockets:     s.cfg.HandoverSockets,
		Addrs:               s.cfg.Addrs,
		Dial:                s.chain.Resolver.Dialer.DialBackend,
		ConnectTimeout:      s.cfg.Timeouts.Connect,
		Admit:               s.admitsStream,
		ReadProxyHeader:     readStreamProxyHeader,
		ResolveExternalName: s.chain.Resolver.ResolveExternalName,
		Budget:              s.cfg.Budget,
		Tunnels:             &s.tunnels,
		OnChange:            s.cfg.OnChange,
		Log:                 s.cfg.Log,
		TargetPort: func(to *route.Stream) uint16 {
			return model.StreamTargetPort(s.latestSnapshot.Load().TakenOverConfigs, to.Class.Class, to.Stream, s.cfg.Pod != nil)
		},
	})
}

// streamGracePeriod returns how long open streams may continue when Run ends.
func (s *Server) streamGracePeriod() time.Duration {
	grace, _ := s.shutdownTimeouts()
	return grace
}

// admitsStream reports whether the source ranges of the class's Service allow a TCP or UDP client. socket is nil for
// UDP.
func (s *Server) admitsStream(class *model.ProxyConfig, peer netip.Addr, socket net.Conn) bool {
	service := model.IngressService
	switch {
	case slices.Contains(s.cfg.Addrs, peer): // the proxy's own addresses are always allowed
		return true
	case s.cfg.Pod != nil:
		service = s.cfg.Pod.SourceRangesService
	case socket != nil && !isDNATed(socket) && !s.isClusterAddr(peer):
		// An external TCP client has bypassed the Service. For UDP, the socket does not reveal that.
		return false
	case class.Placement == model.AtDedicatedAddress:
		service = model.ClassService(class.Class)
	}
	return s.latestSnapshot.Load().ProxyServiceAdmits(service, peer)
}

// readStreamProxyHeader consumes the PROXY protocol header of a TCP stream. It returns a connection that continues
// after the header, and the client's address.
func readStreamProxyHeader(c net.Conn, class *model.ProxyConfig) (_ net.Conn, client netip.AddrPort, err error) {
	timeout := cmp.Or(class.ClientTimeouts.ProxyProtocolHeader, proxyHeaderTimeout)
	if err := c.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return nil, client, err
	}

	r := bufio.NewReaderSize(c, 128)
	client, _, err = readProxyHeader(r)
	if err != nil {
		return nil, client, err
	}

	// r may have read past the header, so put those bytes back.
	buffered, _ := r.Peek(r.Buffered())
	return wire.WithPrefix(c, buffered), client, c.SetReadDeadline(time.Time{})
}
