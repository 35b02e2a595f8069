package route

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Stream is a port from the tcp-services or udp-services ConfigMap, with its backends. It is immutable.
type Stream struct {
	model.Stream
	Class *model.ProxyConfig
	Pool  *Pool

	// service and node are the inputs that Pool was planned from.
	service *model.Service
	node    *model.Node
}

// Streams plans the streams of all classes. It reuses the unchanged ones from last, which may be nil.
func (p *Plan) Streams(last []*Stream) []*Stream {
	var streams []*Stream
	for _, class := range p.snapshot.TakenOverConfigs {
		for _, spec := range class.Streams {
			stream := Stream{Stream: spec, Class: class, service: p.snapshot.Service(spec.Service), node: p.snapshot.Node}
			// Reuse the stream at the same position in last, if it was planned from the same inputs.
			if i := len(streams); i < len(last) {
				stream.Pool = last[i].Pool // copy the old pool, so that == below compares only the other fields
				if stream == *last[i] {
					streams = append(streams, last[i])
					continue
				}
			}

			stream.planPool(p.snapshot)
			streams = append(streams, &stream)
		}
	}
	return streams
}

func (s *Stream) planPool(snapshot *model.Snapshot) {
	name := table.PoolName{
		Service:         s.Service,
		Port:            s.ServicePort,
		PortName:        s.PortName,
		NoExternalNames: s.Class.Flags.NoExternalNames,
	}
	s.Pool = planPoolForProtocol(name, s.Protocol, snapshot)
	if s.service == nil { // replace the usual message, which mentions an HTTP status
		s.Pool.setProblem(model.BackendMissing, "there is no Service %s; create it, or name another one", s.Service)
	}
}

// TrustsProxyHeader reports whether the PROXY protocol header from peer is trusted to identify the client. As in
// ingress-nginx, that requires enable-real-ip. Otherwise the header is dropped, and the peer counts as the client.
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
