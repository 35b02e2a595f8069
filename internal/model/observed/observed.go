// Package observed defines what the proxies and DNS servers have recently seen: requests by route and cause, and
// queries for Services that do not exist. `minato flows` and the dashboard show both. No plan reads them.
//
// A Report contains no path, query string or header. Its names are still private, so they never become metric labels.
package observed

import (
	"net/netip"
	"time"

	"minato/internal/model"
)

// Retention is how long an entry is kept after its last event. An event after that starts a new Tally.
const Retention = 5 * time.Minute

// Tally counts the events of one entry. It has ages instead of times, so the clocks of two machines need not agree.
type Tally struct {
	Count    uint64        `json:"count"`
	FirstAge time.Duration `json:"firstAge"` // time since the first event
	LastAge  time.Duration `json:"lastAge"`  // time since the last event
}

// Requests counts the requests that matched one Ingress or route, went to one backend, and ended with one cause.
type Requests struct {
	Route   model.ObjectRef     `json:"route"`   // zero if no rule matched
	Service model.ServiceName   `json:"service"` // zero if the proxy answered before it chose a backend
	Port    uint16              `json:"port"`    // the port of the Service; 0 if it is unknown
	Cause   model.ResponseCause `json:"cause"`   // empty for ordinary responses of the backend
	Tally
}

// FailedName counts one client's queries for a Service that does not exist.
type FailedName struct {
	Client  netip.Addr        `json:"client"`
	Service model.ServiceName `json:"service"` // the missing Service
	Similar model.ServiceName `json:"similar"` // an existing Service that the client may have meant; zero if none
	Tally
}

// Report is what one process has seen within the Retention.
type Report struct {
	Reporter     string       `json:"reporter"` // a node of `minato up`, or the "namespace/name" of a pod
	Node         string       `json:"node"`
	ServesHTTP   bool         `json:"servesHTTP"`
	ServesDNS    bool         `json:"servesDNS"`
	Requests     []Requests   `json:"requests"`
	FailedNames  []FailedName `json:"failedNames"`
	IsIncomplete bool         `json:"incomplete"` // entries were dropped to stay within a limit
}

// Reports is what all processes of a cluster have seen.
type Reports struct {
	Reports []Report
	// Unwatched says whose reports are missing, and why. An example is "pod minato/minato-dns-x: no answer within 15s".
	Unwatched []string
}
