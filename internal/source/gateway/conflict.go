package gateway

import (
	"cmp"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// portKey is a port at the address of a Gateway.
type portKey struct {
	port     uint16
	protocol model.Protocol
}

// hostKey is a hostname at a socket.
type hostKey struct {
	portKey
	hostname string
}

func (l *listener) portKey() portKey { return portKey{l.Port, l.Protocol.Transport()} }

// usesTLS reports whether connections begin with a TLS handshake. Such listeners can share a port, by the server name.
func (l *listener) usesTLS() bool {
	return l.Protocol == model.ListenHTTPS || l.Protocol == model.ListenTLS
}

// listenerClaims has the listeners that hold ports and hostnames.
type listenerClaims struct {
	byPort map[portKey]*listener
	byHost map[hostKey]*listener
}

// markConflicts marks the listeners that cannot be told apart. Within one object, all of them lose. Otherwise the
// earlier object wins, also while its listener lacks a certificate, so that nobody can take its names in that time.
func markConflicts(all []*listenerList) {
	c := listenerClaims{map[portKey]*listener{}, map[hostKey]*listener{}}
	for _, ls := range all {
		var candidates []*listener
		for _, l := range ls.items {
			if l.Protocol.RouteKinds() == nil {
				continue
			}
			l.conflict = cmp.Or(conflictBetween(l, c.byPort[l.portKey()]), conflictBetween(l, c.byHost[hostKey{l.portKey(), l.Hostname}]))
			if l.conflict == nil {
				candidates = append(candidates, l)
			}
		}

		for _, l := range candidates {
			for _, other := range candidates { // an object has at most 64
				l.conflict = cmp.Or(l.conflict, conflictBetween(l, other))
			}
			c.byPort[l.portKey()] = cmp.Or(c.byPort[l.portKey()], l)
			c.byHost[hostKey{l.portKey(), l.Hostname}] = l
		}
	}

	for _, ls := range all {
		for _, l := range ls.items {
			c.markOverlaps(l)
		}
	}
}

// conflictBetween returns why l cannot serve beside other, which may be nil.
func conflictBetween(l, other *listener) *problem {
	switch {
	case other == nil || other == l || other.portKey() != l.portKey():
		return nil
	case (l.Protocol != other.Protocol && (!l.usesTLS() || !other.usesTLS())) || !l.Protocol.IsProxied():
		return problemf(v1.ListenerReasonProtocolConflict, "%s has port %d for the protocol %s", other.Ref, l.Port,
			other.Protocol)
	case l.Hostname == other.Hostname:
		return problemf(v1.ListenerReasonHostnameConflict, "%s has the same port and hostname", other.Ref)
	}
	return nil
}

// markOverlaps marks a listener with TLS, and each one whose hostname covers its own.
func (c listenerClaims) markOverlaps(l *listener) {
	if !l.usesTLS() || l.conflict != nil {
		return
	}
	for rest := strings.TrimPrefix(l.Hostname, "*."); l.Hostname != "" && rest != ""; {
		wider := ""
		if _, rest, _ = strings.Cut(rest, "."); rest != "" {
			wider = "*." + rest
		}
		if other := c.byHost[hostKey{l.portKey(), wider}]; other != nil && other.conflict == nil {
			l.overlappingHost, other.overlappingHost = cmp.Or(l.overlappingHost, wider, "every name"), cmp.Or(other.overlappingHost, l.Hostname)
		}
	}
}
