package gateway

import (
	"cmp"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// portKey identifies a TCP or UDP port of a Gateway.
type portKey struct {
	port     uint16
	protocol model.Protocol
}

// hostKey identifies a hostname on a port of a Gateway.
type hostKey struct {
	portKey
	hostname string
}

func (l *listener) portKey() portKey {
	return portKey{port: l.Port, protocol: l.Protocol.Transport()}
}

// usesTLS reports whether connections begin with a TLS handshake. Such listeners can share a port through SNI.
func (l *listener) usesTLS() bool {
	return l.Protocol == model.ListenHTTPS || l.Protocol == model.ListenTLS
}

// listenerClaims records which listener of a Gateway owns each port and hostname.
type listenerClaims struct {
	byPort map[portKey]*listener
	byHost map[hostKey]*listener
}

// markConflicts marks the listeners whose traffic cannot be told apart. Each list holds the listeners of one Gateway or
// ListenerSet. Within a list, all conflicting listeners lose. Between lists, the earlier list wins, even while its
// listener lacks a certificate, so that nobody can take over the hostname in the meantime.
func markConflicts(lists []*listenerList) {
	claims := listenerClaims{byPort: map[portKey]*listener{}, byHost: map[hostKey]*listener{}}
	for _, list := range lists {
		// Check against the earlier lists.
		var candidates []*listener
		for _, l := range list.items {
			if l.Protocol.RouteKinds() == nil { // an unsupported protocol claims nothing
				continue
			}
			portOwner := claims.byPort[l.portKey()]
			hostOwner := claims.byHost[hostKey{l.portKey(), l.Hostname}]
			l.conflict = cmp.Or(conflictBetween(l, portOwner), conflictBetween(l, hostOwner))
			if l.conflict == nil {
				candidates = append(candidates, l)
			}
		}

		// Check within this list, and claim the ports and hostnames against later lists. Comparing all pairs is fine, because
		// a list has at most 64 listeners.
		for _, l := range candidates {
			for _, other := range candidates {
				l.conflict = cmp.Or(l.conflict, conflictBetween(l, other))
			}
			port := l.portKey()
			claims.byPort[port] = cmp.Or(claims.byPort[port], l)
			claims.byHost[hostKey{port, l.Hostname}] = l
		}
	}

	for _, list := range lists {
		for _, l := range list.items {
			claims.markOverlaps(l)
		}
	}
}

// conflictBetween returns the reason why two listeners cannot both be served, or nil if they can. other may be nil.
func conflictBetween(l, other *listener) *problem {
	if other == nil || other == l || other.portKey() != l.portKey() {
		return nil
	}

	// Listeners can share a port only if the proxy can tell them apart by hostname, which rules out TCP and UDP.
	compatible := l.Protocol == other.Protocol || (l.usesTLS() && other.usesTLS())
	if !compatible || !l.Protocol.IsProxied() {
		return problemf(v1.ListenerReasonProtocolConflict, "%s has port %d for the protocol %s", other.Ref, l.Port,
			other.Protocol)
	}
	if l.Hostname == other.Hostname {
		return problemf(v1.ListenerReasonHostnameConflict, "%s has the same port and hostname", other.Ref)
	}
	return nil
}

// markOverlaps finds the listeners on l's port whose wildcard or empty hostname also matches l's hostname. It marks
// both sides as overlapping. It does nothing unless l uses TLS.
func (c listenerClaims) markOverlaps(l *listener) {
	if !l.usesTLS() || l.conflict != nil || l.Hostname == "" {
		return
	}

	// For a.example.com, try *.example.com, *.com and the empty hostname.
	domain := strings.TrimPrefix(l.Hostname, "*.")
	for domain != "" {
		_, domain, _ = strings.Cut(domain, ".")
		var wildcard string
		if domain != "" {
			wildcard = "*." + domain
		}

		other := c.byHost[hostKey{l.portKey(), wildcard}]
		if other != nil && other.conflict == nil {
			// Each side remembers only its first overlap. The empty hostname is shown as "every name".
			l.overlappingHost = cmp.Or(l.overlappingHost, wildcard, "every name")
			other.overlappingHost = cmp.Or(other.overlappingHost, l.Hostname)
		}
	}
}
