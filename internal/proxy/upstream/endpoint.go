package upstream

import (
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"sync/atomic"

	"minato/internal/proxy/message"
)

// Endpoint is one backend of a Pool, together with the connections to it.
type Endpoint struct {
	backendKey
	ID         string // for affinity cookies; a hash of address and pod, so the same on all nodes
	transport  message.Transport
	inFlight   atomic.Int64 // number of requests in flight, plus retiredBit once retired
	avoidUntil atomic.Int64 // other endpoints are preferred until this time, in Unix nanoseconds
	health     atomic.Int32 // healthOK, healthSuspect or healthEjected
	probing    atomic.Bool
}

// backendKey identifies an Endpoint across updates of its Pool.
type backendKey struct {
	Addr      netip.AddrPort
	pod       string // a new pod that reuses the address is a different endpoint
	verifyTLS bool   // verify its certificate against the system roots
}

func newEndpoint(key backendKey, t message.Transport) *Endpoint {
	sum := sha256.Sum256([]byte("minato ingress backend " + key.Addr.String() + " " + key.pod))
	return &Endpoint{backendKey: key, ID: hex.EncodeToString(sum[:8]), transport: t}
}

// retiredBit is added to Endpoint.inFlight when the endpoint is retired, which means removed from its pool.
const retiredBit = 1 << 62

// beginRequest counts a request as in flight. It returns false if the endpoint is retired.
func (e *Endpoint) beginRequest() bool {
	if e.inFlight.Add(1) > retiredBit {
		e.endRequest()
		return false
	}
	return true
}

// endRequest undoes beginRequest. The last request of a retired endpoint closes its connections.
func (e *Endpoint) endRequest() {
	if e.inFlight.Add(-1) == retiredBit {
		e.transport.CloseIdle()
	}
}

// retire makes the endpoint refuse new requests, and closes its connections once no request is in flight. Closing idle
// connections earlier could lose a response without a body: http.Transport marks its connection as idle before
// delivering the response.
func (e *Endpoint) retire() {
	if e.inFlight.Add(retiredBit) == retiredBit {
		e.transport.CloseIdle()
	}
}
