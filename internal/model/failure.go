package model

import (
	"net/netip"
	"time"
)

// BackendFailure says why a proxy got no response from a backend. The proxy reports it as an Event on the route, where
// explain reads it. It is never part of a snapshot.
type BackendFailure struct {
	Route   ObjectRef      // an Ingress, or a route of a Gateway
	Backend netip.AddrPort // invalid if no backend was chosen
	Text    string
	At      time.Time
}

// A BackendFailure is reported as an Event with this reason. The annotation on that Event holds the backend's address.
const (
	BackendFailureReason     = "BackendFailed"
	BackendFailureAnnotation = "minato.io/backend"
)
