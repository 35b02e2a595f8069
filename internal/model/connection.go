package model

import (
	"net/netip"
	"time"
)

// BackendKey identifies a backend within its Service.
type BackendKey struct {
	Backend  netip.AddrPort
	Protocol Protocol
}

// Key returns the key that identifies the backend within its Service.
func (b *Backend) Key() BackendKey { return BackendKey{Backend: b.Addr, Protocol: b.Protocol} }

// Connection is an open connection to a backend of a Service.
type Connection struct {
	Service ServiceName
	BackendKey
	ID uint32 // assigned by conntrack or by the HTTP proxy

	// The remaining fields are not set for connections of the HTTP proxy.
	ServiceFrontend                    Frontend
	Client, Frontend, TranslatedClient netip.AddrPort
	Established                        bool // TCP only: the backend has answered the SYN
	PredatesService                    bool // left behind by a deleted Service that had the same ClusterIP
}

// CloseReason says why minato closes a connection. The values are used as metric labels.
type CloseReason string

// The reasons for closing a connection.
const (
	CloseDrainTimeout CloseReason = "drain_timeout"
	CloseDeadNode     CloseReason = "dead_node"
	CloseRouteRemoved CloseReason = "route_removed"
)

// Description returns the reason as a clause that starts with "because", for use in messages.
func (r CloseReason) Description() string {
	switch r {
	case CloseDeadNode:
		return "because the backend's node is dead"
	case CloseRouteRemoved:
		return "because the TCPRoute was removed"
	default:
		return "because of " + DrainAnnotation
	}
}

// ScheduledClose says when and why the connections to a backend will be closed. The zero value leaves them open.
type ScheduledClose struct {
	Reason CloseReason
	At     time.Time
	Pod    string // "namespace/name" of the backend; empty if it is unknown
}

// IsDue reports whether a close is scheduled and its time has passed.
func (c ScheduledClose) IsDue(now time.Time) bool { return c.Reason != "" && c.At.Before(now) }

// Earlier returns whichever of c and other is scheduled first. The zero value counts as never.
func (c ScheduledClose) Earlier(other ScheduledClose) ScheduledClose {
	if c.Reason == "" || (other.Reason != "" && other.At.Before(c.At)) {
		return other
	}
	return c
}

// DrainingBackend counts a node's connections to a backend that no longer gets new connections.
type DrainingBackend struct {
	Addr     netip.AddrPort `json:"Addr"`
	Pod      string         `json:"Pod"`
	Open     int            `json:"Open"`
	Closed   int            `json:"Ended"`
	Reason   CloseReason    `json:"Reason"` // empty if the open connections will not be closed
	TimeLeft time.Duration  `json:"Left"`   // time until the open connections are closed
}

// ActiveBackends returns the backends that may get new connections anywhere in the cluster. That includes those which
// node does not use because of topology hints or a traffic policy.
func (s *Service) ActiveBackends(node *Node) map[BackendKey]*Backend {
	// Frontends with the same selectionKey select the same backends.
	type selectionKey struct {
		portName string
		ipv6     bool
		policy   TrafficPolicy
	}

	active := map[BackendKey]*Backend{}
	visited := map[selectionKey]bool{}
	addBackends := func(f Frontend, node *Node) {
		key := selectionKey{portName: f.PortName, ipv6: f.Addr.Addr().Is6(), policy: s.EffectiveTrafficPolicy(f, Inside)}
		if visited[key] {
			return
		}
		visited[key] = true
		for _, backend := range Select(s, f, node, Inside).Backends {
			active[backend.Key()] = backend
		}
	}

	for _, f := range s.Frontends {
		// Add the cluster-wide backends. A LoadBalancer frontend with a nil node ignores topology hints and the policy Local.
		clusterWide := Frontend{Addr: f.Addr, Protocol: f.Protocol, PortName: f.PortName, Kind: LoadBalancer}
		addBackends(clusterWide, nil)

		// Add the backends that this node uses. With internalTrafficPolicy Local, that may be a terminating backend even
		// though other nodes have ready ones.
		addBackends(f, node)
	}
	return active
}
