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
	ID         string // used in affinity cookies; equal on all nodes, and hides the address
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

// retiredBit is added to Endpoint.inFlight when the endpoint is retired. It is far above any real number of requests.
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

// retire refuses new requests, and closes the connections once no request is in flight. Closing them earlier could lose
// a response. If a response has no body, http.Transport marks its connection as idle before the caller has received it.
func (e *Endpoint) retire() {
	if e.inFlight.Add(retiredBit) == retiredBit {
		e.transport.CloseIdle()
	}
}
