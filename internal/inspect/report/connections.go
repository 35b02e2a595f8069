package report

import "net/netip"

// InspectConnections is the inspect request that lists the TCP connections from an agent's node to the remote port in
// the parameter "port". They show whether other software has a BGP session. Every agent supports it.
const InspectConnections = "connections"

// Connection is an established TCP connection.
type Connection struct {
	LocalPort uint16     `json:"localPort"`
	Remote    netip.Addr `json:"remote"`
}
