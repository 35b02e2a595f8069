package filter

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
)

// These constants budget the memory of HTTP/2 responses that a slow client has not read yet.
//
// net/http sends the end of a response after the handler has returned, when the request has already released its
// budget. Waiting for the flush in the handler would fix that, but costs an extra frame. So only one in
// responsesPerFlushWait responses waits, and it reserves unsentResponseMemory for each response in that group.
//
// minato's own HTTP/2 server always waits. There, the same reservation covers the connection's buffers.
const (
	responsesPerFlushWait = 32
	unsentResponseMemory  = 32 << 10
)

// acquireBudget reserves resources for the request from the Budget, and responds with 503 if it is exhausted. Only the
// first call for a request has an effect.
func acquireBudget(x *exchange) bool {
	if x.budgetChecked {
		return false
	}
	x.budgetChecked = true

	// Add up the memory that the request needs beyond the usual reservation.
	var extraMemory int64
	x.waitForFlush = x.in.Conn.Multiplexed && rand.IntN(responsesPerFlushWait) == 0
	if x.waitForFlush {
		extraMemory += responsesPerFlushWait * unsentResponseMemory
	}
	if x.in.Conn.Multiplexed {
		extraMemory += extraHeaderMemory(x.in)
	}
	if x.hasHTTP2Backend() {
		extraMemory += message.BackendWindowSize
	}

	var ok bool
	x.budgetClaim, ok = x.chain.Budget.Acquire(x.budgetHolder(), extraMemory)
	if ok && x.needsUploadWindow() {
		ok = x.chain.uploadWindows.adjustReservation(x, 1)
		x.holdsUploadWindow = ok
	}
	x.overBudget = !ok
	if x.overBudget {
		return x.rejectOverloaded()
	}

	// Tell the HTTP server that the request is now covered by the budget.
	if pacer, isPacer := x.responder.(message.ReadThrottler); isPacer {
		pacer.MarkCounted()
	}
	return false
}

// releaseBudget undoes acquireBudget.
func (x *exchange) releaseBudget() {
	x.budgetClaim.Release()
	if x.holdsUploadWindow {
		x.chain.uploadWindows.adjustReservation(x, -1)
	}

	x.budgetClaim = connlimit.Claim{}
	x.holdsUploadWindow = false
	x.budgetChecked = false
}

// extraHeaderMemory returns how much memory large request headers need beyond the usual reservation, including their
// copies for the backend. With header compression, one packet can carry many such requests.
func extraHeaderMemory(req *message.Request) int64 {
	const (
		usualSize = 8 << 10
		copies    = 8
	)
	return copies * int64(max(req.HeadSize()-usualSize, 0))
}

func (x *exchange) hasHTTP2Backend() bool {
	if x.rule == nil {
		return false
	}
	for i := range x.rule.Backends {
		if x.rule.Backends[i].Pool.Upstream.Protocol.UsesHTTP2() {
			return true
		}
	}
	return false
}

// needsUploadWindow reports whether memory must be reserved for the flow-control window of the request body.
func (x *exchange) needsUploadWindow() bool {
	length := x.in.Body.Length
	if !x.in.Conn.Multiplexed || length == 0 {
		return false
	}
	return length == message.UnknownLength || length > maxSmallBodySize || x.isHTTP3()
}

func (x *exchange) isHTTP3() bool { return x.in.Protocol == "HTTP/3.0" }

// budgetHolder returns the client, namespace and host that the request is charged to.
func (x *exchange) budgetHolder() connlimit.ClaimOwner {
	holder := connlimit.ClaimOwner{Client: x.clientAddr}
	if x.gateway != nil && !x.chain.TrustsProxies() {
		// Ignore a forwarded address: a Gateway's owner could choose to trust forged ones, and charge other clients.
		holder.Client = x.in.Conn.SocketAddr
	}
	if slices.Contains(x.chain.Resolver.ProxyAddrs, holder.Client) && x.in.Header.Get(loopTokenHeader) != "" {
		// The proxy has called one of its own hosts. It does so for all clients, so charge the proxy and not one client.
		holder.Client = netip.Addr{}
	}

	if x.rule != nil {
		holder.Namespace = x.rule.Source.Namespace
		holder.Host = cmp.Or(x.rule.Host, x.rule.Source.Name)
	}
	return holder
}

// causeOfOverload distinguishes a client that has exhausted its own share of the Budget from a proxy that is too busy.
func (x *exchange) causeOfOverload() model.ResponseCause {
	if x.chain.Budget.IsMostlyHeldBy(x.budgetHolder().Client) {
		return model.CauseLimited
	}
	return model.CauseOverloaded
}

// rejectOverloaded responds with 503. It sends no body and ignores the rule's policy, so that the response needs no
// further resources.
func (x *exchange) rejectOverloaded() bool {
	x.recordCause(x.causeOfOverload())
	x.respondWith(http.StatusServiceUnavailable)
	x.responseSource = fromProxyError
	x.policy = emptyPolicy
	x.backendPolicy = nil
	x.authResponseHeader = nil
	x.listenerCookies = nil
	x.response.CloseConn = true
	x.response.Header.Add("Retry-After", "1")
	return true
}

// uploadWindows tracks the memory reserved on each HTTP/2 or HTTP/3 connection for request bodies that the client may
// send before the proxy reads them.
type uploadWindows struct {
	mu     sync.Mutex
	byConn map[*message.Conn]connUploadWindow
}

type connUploadWindow struct {
	claims         []connlimit.Claim // one for each stream's flow-control window
	maxUnreadBytes int64             // body bytes that the client may send before the proxy reads them
}

// adjustReservation adds the request's upload to its connection (delta 1) or removes it (delta -1), and acquires or
// releases memory to match. It returns false if the budget has no room for the upload.
func (w *uploadWindows) adjustReservation(x *exchange, delta int64) bool {
	limit := x.chain.Budget.HTTP2Window()
	if x.isHTTP3() {
		limit = x.chain.Budget.HTTP3Window()
	}
	uploadBytes := limit.StreamBytes
	if length := x.in.Body.Length; length != message.UnknownLength {
		uploadBytes = min(uploadBytes, length)
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	window := w.byConn[x.in.Conn]
	window.maxUnreadBytes += delta * uploadBytes

	// Uploads on one connection share whole flow-control windows, so round up. The first maxSmallBodySize bytes need no
	// reservation.
	streams := (window.maxUnreadBytes - maxSmallBodySize + limit.StreamBytes - 1) / limit.StreamBytes
	needed := int(min(streams, limit.StreamWindowsPerConn))
	// An upload needs at most one window, so at most one claim is acquired or released.
	switch {
	case needed > len(window.claims):
		claim, ok := x.chain.Budget.AcquireMemory(x.budgetHolder(), limit.MemoryPerStream)
		if !ok {
			return false
		}
		window.claims = append(window.claims, claim)
	case needed < len(window.claims):
		window.claims[needed].Release()
		window.claims = window.claims[:needed]
	}

	w.byConn[x.in.Conn] = window
	if window.maxUnreadBytes == 0 {
		delete(w.byConn, x.in.Conn)
	}
	return true
}
