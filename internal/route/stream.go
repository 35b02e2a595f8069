package route

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Stream is a port of tcp-services or udp-services with its backends. It is immutable.
type Stream struct {
	model.Stream
	Class *model.ProxyConfig
	Pool  *Pool

	service *model.Service // with node, what Pool was planned from
	node    *model.Node
}

// Streams plans the streams of all classes. It takes those that are unchanged from last, which may be nil.
func (p *Plan) Streams(last []*Stream) (all []*Stream) {
	s := p.snapshot
	for _, class := range s.TakenOverConfigs {
		for _, stream := range class.Streams {
			next := Stream{Stream: stream, Class: class, service: s.Service(stream.Service), node: s.Node}
			if n := len(all); n < len(last) {
				next.Pool = last[n].Pool
				if next == *last[n] {
					all = append(all, last[n])
					continue
				}
			}

			next.Pool = planPoolForProtocol(table.PoolName{
				Service:         stream.Service,
				Port:            stream.ServicePort,
				PortName:        stream.PortName,
				NoExternalNames: class.Flags.NoExternalNames,
			}, stream.Protocol, s)
			if next.service == nil {
				next.Pool.setProblem(model.BackendMissing, "there is no Service %s; create it, or name another one", stream.Service)
			}
			all = append(all, &next)
		}
	}
	return all
}

// TrustsProxyHeader reports whether a peer's header of the PROXY protocol says who the client is. As in ingress-nginx,
// that needs the key enable-real-ip. Otherwise the header is dropped, and the peer counts as the client.
func (s *Stream) TrustsProxyHeader(peer netip.Addr) bool {
	return slices.Contains(s.Class.ClientIPKeys, "enable-real-ip") &&
		model.PrefixesContain(s.Class.TrustedProxies.Ranges, peer)
}

func (s *Stream) String() string {
	text := fmt.Sprintf("%d/%s of class %s -> %s", s.Port, s.Protocol, s.Class.Class, s.Pool.Name)
	if s.AcceptProxyProtocol {
		text += " proxyProtocol=from-clients"
	}
	if s.SendProxyProtocol {
		text += " proxyProtocol=to-backends"
	}
	return text
}

func (p *Plan) writeStreams(b *strings.Builder) {
	for _, s := range p.Streams(nil) {
		fmt.Fprintf(b, "stream %s\n", s)
		s.Pool.writeBackends(b)
		if s.Pool.Problem != nil {
			fmt.Fprintf(b, "  problem: %s\n", s.Pool.Problem)
		}
	}
}
