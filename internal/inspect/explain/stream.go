package explain

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route"
)

// followStream follows a connection on from the Ingress proxy, if a frontend of the Service in front of it is a port of
// tcp-services or udp-services. It reports whether that is so.
func (t *trace) followStream(front *model.Service, f model.Frontend) bool {
	r, node := t.r, t.r.Node
	if len(r.Backends) > 0 {
		node = r.Backends[0].Node
	}
	streams := t.routes(node).Streams(nil)
	at := slices.IndexFunc(streams, func(s *route.Stream) bool {
		own := ""
		if s.Class.Placement == model.AtOwnAddress {
			own = s.Class.Class
		}
		return own == t.Snapshot.ClassBehind(front.Name) && s.Protocol == f.Protocol &&
			slices.ContainsFunc(front.Ports, func(p model.Port) bool { return p.Name == f.PortName && p.Port == s.Port })
	})
	if at < 0 || r.Verdict != Delivered {
		return at >= 0
	}
	s := streams[at]
	switch pool := s.Pool; {
	case pool.Problem != nil:
		r.end(Refused, "the Ingress proxy has no backend for %s", s)
		r.advise("%s", pool.Problem)
	case !pool.Ready():
		r.end(Refused, "the Ingress proxy has no backend for %s: none is ready", s)
		r.advise("`minato explain svc/%s` says why", s.Service)
	case len(pool.Backends) == 0:
		r.end(Delivered, "the Ingress proxy forwards %s, to %s", s, pool.External)
		r.uncheckedf("whether %s answers", pool.External)
	case len(pool.Backends) == 1:
		r.end(Delivered, "the Ingress proxy forwards %s, to %s", s, pool.Backends[0].Addr)
	default:
		r.end(Delivered, "the Ingress proxy forwards %s, to one of %d backends", s, len(pool.Backends))
	}
	if r.Verdict == Delivered && !s.Encode {
		r.notef("the backend sees the address of the Ingress proxy, not that of the client")
	}
	return true
}
