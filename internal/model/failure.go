package model

import (
	"net/netip"
	"time"
)

// BackendFailure says why a proxy got no response for a request. It travels from the proxy to explain as an Event of
// its route, and is never a part of a snapshot.
type BackendFailure struct {
	Route   ObjectRef      // an Ingress, or a route of a Gateway
	Backend netip.AddrPort // invalid if none was chosen
	Text    string
	At      time.Time
}

// The reason of the Event for a Failure, and its annotation for the Backend.
const (
	BackendFailureReason     = "BackendFailed"
	BackendFailureAnnotation = "minato.io/backend"
)
