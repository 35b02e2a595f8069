package upstream

import (
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"sync/atomic"

	"minato/internal/proxy/message"
)

// Endpoint is one backend with connections of its own.
type Endpoint struct {
	backendKey
	ID         string // names it in cookies; all nodes have the same, and it does not show the address
	transport  message.Transport
	inFlight   atomic.Int64 // requests under way, and retired where no more may begin
	avoidUntil atomic.Int64 // until when others are preferred, in Unix nanoseconds
	health     atomic.Int32 // see probe.go
	probing    atomic.Bool
}

type backendKey struct {
	Addr      netip.AddrPort
	pod       string // the pod: another one at the same address is another endpoint
	verifyTLS bool   // with TLS, the CAs of the system must vouch for it
}

func newEndpoint(key backendKey, t message.Transport) *Endpoint {
	sum := sha256.Sum256([]byte("minato ingress backend " + key.Addr.String() + " " + key.pod))
	return &Endpoint{backendKey: key, ID: hex.EncodeToString(sum[:8]), transport: t}
}

// retiredBit is more than there are requests.
const retiredBit = 1 << 62

// beginRequest counts a request, unless the endpoint is retired.
func (e *Endpoint) beginRequest() bool {
	if e.inFlight.Add(1) > retiredBit {
		e.endRequest()
		return false
	}
	return true
}

func (e *Endpoint) endRequest() {
	if e.inFlight.Add(-1) == retiredBit {
		e.transport.CloseIdle()
	}
}

// retire closes the connections when no request is under way any more. Before, it could cost one its answer: an
// http.Transport takes a connection for idle while a response without a body is still on its way to the caller.
func (e *Endpoint) retire() {
	if e.inFlight.Add(retiredBit) == retiredBit {
		e.transport.CloseIdle()
	}
}
