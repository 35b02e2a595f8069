package report

import "net/netip"

// InspectConnections names the request /inspect/connections, which lists the TCP connections from an agent's node to
// the remote port given in the parameter "port". It is used to detect the BGP sessions of other software.
const InspectConnections = "connections"

// Connection is an established TCP connection.
type Connection struct {
	LocalPort uint16     `json:"localPort"`
	Remote    netip.Addr `json:"remote"`
}
