package gateway

import (
	"cmp"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// socket is a port at the address of a Gateway.
type socket struct {
	port     uint16
	protocol model.Protocol
}

// hostKey is a hostname at a socket.
type hostKey struct {
	socket
	hostname string
}

func (l *listener) socket() socket { return socket{l.Port, l.Protocol.Transport()} }

// secure reports whether connections begin with a TLS handshake. Such listeners can share a port, by the server name.
func (l *listener) secure() bool {
	return l.Protocol == model.ListenHTTPS || l.Protocol == model.ListenTLS
}

// claims has the listeners that hold ports and hostnames.
type claims struct {
	sockets map[socket]*listener
	hosts   map[hostKey]*listener
}

// findConflicts marks the listeners that cannot be told apart. Within one object, all of them lose. Otherwise the
// earlier object wins, also while its listener lacks a certificate, so that nobody can take its names in that time.
func findConflicts(all []*listeners) {
	c := claims{map[socket]*listener{}, map[hostKey]*listener{}}
	for _, ls := range all {
		var candidates []*listener
		for _, l := range ls.all {
			if l.Protocol.RouteKinds() == nil {
				continue
			}
			l.conflict = cmp.Or(conflict(l, c.sockets[l.socket()]), conflict(l, c.hosts[hostKey{l.socket(), l.Hostname}]))
			if l.conflict == nil {
				candidates = append(candidates, l)
			}
		}

		for _, l := range candidates {
			for _, other := range candidates { // an object has at most 64
				l.conflict = cmp.Or(l.conflict, conflict(l, other))
			}
			c.sockets[l.socket()] = cmp.Or(c.sockets[l.socket()], l)
			c.hosts[hostKey{l.socket(), l.Hostname}] = l
		}
	}

	for _, ls := range all {
		for _, l := range ls.all {
			c.findOverlap(l)
		}
	}
}

// conflict returns why l cannot serve beside other, which may be nil.
func conflict(l, other *listener) *problem {
	switch {
	case other == nil || other == l || other.socket() != l.socket():
		return nil
	case (l.Protocol != other.Protocol && (!l.secure() || !other.secure())) || !l.Protocol.IsProxied():
		return problemf(v1.ListenerReasonProtocolConflict, "%s has port %d for the protocol %s", other.Ref, l.Port,
			other.Protocol)
	case l.Hostname == other.Hostname:
		return problemf(v1.ListenerReasonHostnameConflict, "%s has the same port and hostname", other.Ref)
	}
	return nil
}

// findOverlap marks a listener with TLS, and each one whose hostname covers its own.
func (c claims) findOverlap(l *listener) {
	if !l.secure() || l.conflict != nil {
		return
	}
	for rest := strings.TrimPrefix(l.Hostname, "*."); l.Hostname != "" && rest != ""; {
		wider := ""
		if _, rest, _ = strings.Cut(rest, "."); rest != "" {
			wider = "*." + rest
		}
		if other := c.hosts[hostKey{l.socket(), wider}]; other != nil && other.conflict == nil {
			l.overlaps, other.overlaps = cmp.Or(l.overlaps, wider, "every name"), cmp.Or(other.overlaps, l.Hostname)
		}
	}
}
