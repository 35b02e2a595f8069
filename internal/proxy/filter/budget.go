package filter

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
)

// With HTTP/2, net/http sends the end of a response after the exchange, and waits as long as the client likes. Waiting
// for it here costs a frame. So only a random sample of the responses does, and each one pays for the others.
// Package http2 always waits, and there the sample pays for the buffers of the connection.
const (
	flushSampleRate    = 32
	responseTailMemory = 32 << 10
)

// acquireBudget refuses a request for which the Budget has no room. It does nothing the second time.
// A request over HTTP/3 counts as 80 KB until its headers are read, as if all were for one host; without room it is
// rejected unread. Short uploads of a connection share one window's claim, and over HTTP/3 those up to 16 KB add up
// too.
func acquireBudget(x *exchange) bool {
	if x.budgetChecked {
		return false
	}

	x.budgetChecked = true
	var more int64
	x.flushResponse = x.in.Conn.HTTP2 && rand.IntN(flushSampleRate) == 0
	if x.flushResponse {
		more += flushSampleRate * responseTailMemory
	}
	if x.in.Conn.HTTP2 {
		more += extraHeaderMemory(x.in)
	}

	for i := 0; x.rule != nil && i < len(x.rule.Backends); i++ {
		if x.rule.Backends[i].Pool.Upstream.Protocol.UsesHTTP2() {
			more += message.BackendWindowSize
			break
		}
	}

	var ok bool
	x.budgetClaim, ok = x.chain.Budget.Acquire(x.budgetHolder(), more)
	if n := x.in.Body.Length; ok && x.in.Conn.HTTP2 && n != 0 && (n == message.UnknownLength ||
		n > maxSmallBodySize || x.isHTTP3()) {
		x.holdsUploadWindow = x.chain.uploadWindows.adjustUploads(x, 1)
		ok = x.holdsUploadWindow
	}

	if pacer, paces := x.responder.(message.Pacer); paces && ok {
		pacer.MarkCounted()
	}

	x.overBudget = !ok
	return !ok && x.rejectOverloaded()
}

// extraHeaderMemory returns what a large head needs beyond a usual claim, with its copies for the backend. Compression lets
// one packet carry many such heads.
func extraHeaderMemory(r *message.Request) int64 {
	const usual, copies = 8 << 10, 8
	return copies * int64(max(r.HeadSize()-usual, 0))
}

func (x *exchange) isHTTP3() bool { return x.in.Protocol == "HTTP/3.0" }

// budgetHolder says whom the request is for.
func (x *exchange) budgetHolder() connlimit.Holder {
	h := connlimit.Holder{Client: x.clientAddr}
	if x.gateway != nil && !x.chain.TrustsProxies() {
		h.Client = x.in.Conn.SocketAddr // the owner of a Gateway must not spend the share of another client
	}
	if slices.Contains(x.chain.Resolver.ProxyAddrs, h.Client) && x.in.Header.Get(passesHeader) != "" {
		h.Client = netip.Addr{} // the proxy asks one of its own hosts, for all clients
	}
	if r := x.rule; r != nil {
		h.Namespace = r.Source.Namespace
		h.Host = cmp.Or(r.Host, r.Source.Name)
	}
	return h
}

// rejectOverloaded answers without a body and without the rule's policy, so that the answer holds nothing.
func (x *exchange) rejectOverloaded() bool {
	x.respondWith(http.StatusServiceUnavailable)
	x.source = fromProxyError
	x.policy = emptyPolicy
	x.backendPolicy = nil
	x.authHeader = nil
	x.response.CloseConn = true
	x.response.Header.Add("Retry-After", "1")
	return true
}

// uploadWindows has the claims for what the uploads of each connection of HTTP/2 or HTTP/3 may send ahead.
type uploadWindows struct {
	mu     sync.Mutex
	byConn map[*message.Conn]connWindow
}

type connWindow struct {
	claims       []connlimit.Claim // each for the window of one stream
	pendingBytes int64             // bytes of all uploads
}

// adjustUploads adds or subtracts an upload. It returns false if there is no room for it.
func (all *uploadWindows) adjustUploads(x *exchange, sign int64) bool {
	limit := x.chain.Budget.HTTP2Window()
	if x.isHTTP3() {
		limit = x.chain.Budget.HTTP3Window()
	}

	ahead := limit.StreamBytes
	if length := x.in.Body.Length; length != message.UnknownLength {
		ahead = min(ahead, length)
	}

	all.mu.Lock()
	defer all.mu.Unlock()

	w := all.byConn[x.in.Conn]
	w.pendingBytes += sign * ahead
	switch needed := int(min((w.pendingBytes-maxSmallBodySize+limit.StreamBytes-1)/limit.StreamBytes, limit.MaxStreams)); {
	case needed > len(w.claims):
		claim, ok := x.chain.Budget.AcquireMemory(x.budgetHolder(), limit.MemoryPerStream)
		if !ok {
			return false
		}
		w.claims = append(w.claims, claim)
	case needed < len(w.claims):
		w.claims[needed].Release()
		w.claims = w.claims[:needed]
	}

	all.byConn[x.in.Conn] = w
	if w.pendingBytes == 0 {
		delete(all.byConn, x.in.Conn)
	}
	return true
}
