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

// Key returns the backend's identity.
func (b *Backend) Key() BackendKey { return BackendKey{b.Addr, b.Protocol} }

// Connection is an open connection to a backend of a Service.
type Connection struct {
	Service ServiceName
	BackendKey
	ID uint32 // in conntrack, or in the HTTP proxy

	// The connections of the HTTP proxy lack these.
	Via                                Frontend
	Client, Frontend, TranslatedClient netip.AddrPort
	Established                        bool // it is one of TCP, and its backend has answered the SYN
	Inherited                          bool // Drains.PredatesService has said so, maybe in an earlier process
}

// CloseReason says why minato ends a connection. The values are those of a label of metrics.
type CloseReason string

// The reasons.
const (
	CloseDrainTimeout CloseReason = "drain_timeout"
	CloseDeadNode     CloseReason = "dead_node"
)

// Description completes a sentence about the end of a connection.
func (r CloseReason) Description() string {
	if r == CloseDeadNode {
		return "because the backend's node is dead"
	}
	return "because of " + DrainAnnotation
}

// ScheduledClose says when and why the connections to a backend end. The zero value leaves them open.
type ScheduledClose struct {
	Reason CloseReason
	At     time.Time
	Pod    string // "namespace/name" of the backend; empty if it is unknown
}

// IsDue reports whether the time of the Ending has passed.
func (c ScheduledClose) IsDue(now time.Time) bool { return c.Reason != "" && c.At.Before(now) }

// Earlier returns whichever of e and o comes first.
func (c ScheduledClose) Earlier(other ScheduledClose) ScheduledClose {
	if c.Reason == "" || (other.Reason != "" && other.At.Before(c.At)) {
		return other
	}
	return c
}

// DrainingBackend counts a node's connections to a backend that gets no new ones.
type DrainingBackend struct {
	Addr   netip.AddrPort `json:"Addr"`
	Pod    string         `json:"Pod"`
	Open   int            `json:"Open"`
	Ended  int            `json:"Ended"`
	Reason CloseReason    `json:"Reason"` // empty: the open ones stay
	Left   time.Duration  `json:"Left"`   // until the open ones end
}

// ActiveBackends returns the backends that get new connections from node n, or would without topology and traffic
// policies.
func (s *Service) ActiveBackends(n *Node) map[BackendKey]*Backend {
	type pool struct {
		port   string
		ipv6   bool
		policy TrafficPolicy
	}

	used := map[BackendKey]*Backend{}
	asked := map[pool]bool{}
	add := func(f Frontend, n *Node, scope Scope) {
		if p := (pool{f.PortName, f.Addr.Addr().Is6(), s.EffectiveTrafficPolicy(f, scope)}); !asked[p] {
			asked[p] = true
			for _, b := range Select(s, f, n, scope).Backends {
				used[b.Key()] = b
			}
		}
	}

	for _, f := range s.Frontends {
		add(Frontend{Addr: f.Addr, Protocol: f.Protocol, PortName: f.PortName, Kind: LoadBalancer}, nil, Inside)
		// internalTrafficPolicy Local may fall back to a terminating backend. Load balancers go to another node instead.
		add(f, n, Inside)
	}
	return used
}
