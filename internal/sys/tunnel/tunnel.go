// Package tunnel carries connections to a Service through the Kubernetes API of `minato up`. It has both ends of the
// protocol, and leaves authentication, authorization and the choice of an address to its callers.
//
// A client sends POST to the subresource services/connect, and gets the Service's ports as JSON. With a port in the
// query and the header Upgrade, the connection carries that port's bytes instead. A UDP datagram follows its length,
// which has two bytes in network order.
package tunnel

import (
	"errors"
	"net/netip"
)

// Subresource is the name of the tunnel endpoint in RBAC rules and in API discovery.
const Subresource = "services/connect"

// upgradeProtocol is the name of the protocol in the header Upgrade.
const upgradeProtocol = "minato.io/connect"

// Target is the Service port that a client wants to reach.
type Target struct {
	Namespace, Service string
	Port               uint16 // of the Service
	Protocol           string // tcp or udp
	Node               string // optional: connect through the NodePort on this node
}

// Port is a port of a Service.
type Port struct {
	Name     string         `json:"name,omitempty"`
	Port     uint16         `json:"port"`
	Protocol string         `json:"protocol"`
	Scheme   string         `json:"scheme"`            // for a URL
	Address  netip.AddrPort `json:"address,omitzero"`  // the address that a tunnel would dial now
	Problem  string         `json:"problem,omitempty"` // why there is no Address
}

// ErrNoService says that the Service of a Target does not exist.
var ErrNoService = errors.New("there is no Service")
