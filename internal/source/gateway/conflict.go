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

// markConflicts marks the listeners that conflict in port, protocol or hostname. Each list holds the listeners of one
// Gateway or ListenerSet.
//
// If two listeners in the same list conflict, both are marked. Across lists, only the listener in the later list is.
// That holds even if the earlier listener has no certificate yet, so that nobody can steal its hostname.
func markConflicts(lists []*listenerList) {
	claims := listenerClaims{byPort: map[portKey]*listener{}, byHost: map[hostKey]*listener{}}
	for _, list := range lists {
		// Check against the earlier lists.
		var candidates []*listener
		for _, l := range list.items {
			if l.Protocol.RouteKinds() == nil { // a listener with an unsupported protocol conflicts with nothing
				continue
			}
			portOwner := claims.byPort[l.portKey()]
			hostOwner := claims.byHost[hostKey{l.portKey(), l.Hostname}]
			l.conflict = cmp.Or(conflictBetween(l, portOwner), conflictBetween(l, hostOwner))
			if l.conflict == nil {
				candidates = append(candidates, l)
			}
		}

		// Check the listeners of this list against each other, and reserve their ports and hostnames. Comparing all pairs is
		// cheap, because a list has at most 64 listeners.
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

// markOverlaps checks whether a less specific listener on the same port, such as *.example.com, also matches the
// hostname of the TLS listener l. If so, it sets overlappingHost on both listeners.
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
			// A listener keeps only the first overlapping hostname that is found.
			l.overlappingHost = cmp.Or(l.overlappingHost, wildcard, "every name")
			other.overlappingHost = cmp.Or(other.overlappingHost, l.Hostname)
		}
	}
}
