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

// The reason of the Event that reports a BackendFailure, and the annotation of that Event with the backend's address.
const (
	BackendFailureReason     = "BackendFailed"
	BackendFailureAnnotation = "minato.io/backend"
)
