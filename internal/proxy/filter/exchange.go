package filter

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/proxy/message"
	"minato/internal/proxy/record"
	"minato/internal/proxy/spool"
	"minato/internal/proxy/tunnel"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
	"minato/internal/sys/connlimit"
)

// exchange holds the state of one request and its response. It is owned by the goroutine that serves the request, and
// is reused afterwards.
type exchange struct {
	chain        *Chain
	variableFunc func(name string) string // the method value x.variableValue, cached to avoid an allocation

	ctx       context.Context
	in        *message.Request // the request from the client
	responder message.Responder
	startTime time.Time
	routes    *Routes
	gateway   *message.GatewayPort // nil if the request is for an Ingress
	origin

	path          table.Path  // the parsed and normalized request path
	rule          *table.Rule // nil until a rule has matched
	guards        []guard     // other rules whose checks the request must pass; see guard.go
	policy        *model.RoutePolicy
	proxyConfig   *model.ProxyConfig // from the rule, or else from the port; may be nil
	nginxClass    *model.ProxyConfig // same as proxyConfig for an ingress-nginx class; otherwise nil
	backendPolicy *model.RoutePolicy // the chosen backend's own policy; may be nil
	requireHTTPS  bool
	expander      model.Expander

	clientAuth  *model.ClientAuth    // the host's client certificate settings; may be nil
	certVerdict *message.CertVerdict // nil unless the host asked for a certificate and the client sent one

	budgetClaim       connlimit.Claim
	budgetChecked     bool // acquireBudget has run
	overBudget        bool // acquireBudget has rejected the request
	waitForFlush      bool // wait until the response is sent; see responsesPerFlushWait
	holdsUploadWindow bool // the request is counted in Chain.uploadWindows

	runningGroup *atomic.Int64 // set while the request is counted in Config.Running
	tunnel       *tunnel.Conn  // set once the request has become a tunnel
	admission    *admission    // set by recordAdmission, or from the start in a recheck

	releaseRateLimit   func() // frees the request's slots in the rate limiters; may be nil
	authResponseHeader message.Header
	identityChecked    bool                 // removeForgedIdentity has run
	listenerCookies    []string             // Set-Cookie values from the ExternalAuth servers of the listener
	listenerAuth       []table.ListenerAuth // the checks of the listener that the request has passed

	out             message.Request // the request to the backend
	pool            *upstream.Pool
	backendID       observed.BackendID // the backend that the outcome is counted for; an error page changes only pool
	call            upstream.Call
	smallBody       *[maxSmallBodySize + 1]byte // set if the request body was read into memory
	spooledBody     *spool.Body                 // set if the request body was buffered
	upload          *upload                     // set if the request body is streamed
	bytesReceived   int64                       // request body bytes read, unless the body is streamed
	cachedRequestID string
	requestIDBuf    [32]byte

	response             message.Response
	openEnded            openEndedResponse // wraps a backend's body of unknown length
	responseSource       responseSource
	cause                model.ResponseCause // see recordCause
	errorPageStatus      int                 // the status for which an error page is being fetched; 0 if none
	loggedStatus         int                 // overrides response.Status in metrics and logs, as for gRPC errors
	closeWithoutResponse bool
	bytesSent            int64
}

// responseSource identifies where a response came from.
type responseSource uint8

const (
	fromPolicy     responseSource = iota // configured by the rule, such as a redirect
	fromProxyError                       // the proxy rejected the request, or got no response from a backend
	fromBackend
)

// emptyPolicy is the policy of a request that has not matched a rule.
var emptyPolicy = new(model.RoutePolicy)

func newExchange(c *Chain) *exchange {
	x := &exchange{chain: c}
	x.variableFunc = x.variableValue
	return x
}

// beginExchange takes an exchange from the pool and initializes it for a request. The caller must call finish.
func (c *Chain) beginExchange(ctx context.Context, in *message.Request, responder message.Responder) *exchange {
	c.Metrics.BeginRequest(in.Conn.Gateway != nil)

	x := c.exchangePool.Get().(*exchange)
	x.setRequest(ctx, in)
	x.responder = responder
	return x
}

// setRequest prepares an empty exchange for the filters, with the current routes.
func (x *exchange) setRequest(ctx context.Context, in *message.Request) {
	x.ctx = ctx
	x.in = in
	x.startTime = time.Now()
	x.routes = x.chain.Routes()
	x.policy = emptyPolicy
	x.gateway = in.Conn.Gateway
}

// finish releases the request's resources, records it in the access log and metrics, and returns x to the pool.
func (x *exchange) finish() {
	c := x.chain
	outcome := record.Request{
		StartTime: x.startTime,
		Status:    cmp.Or(x.loggedStatus, x.response.Status),
		BytesSent: x.bytesSent,
		Retries:   x.call.Retries,
		BackendID: x.backendID,
	}
	if x.responseSource == fromPolicy {
		x.recordCause(model.CauseConfigured)
	}
	outcome.Cause = x.cause
	if x.rule != nil {
		outcome.Source = x.rule.Source
	}
	if x.gateway != nil {
		outcome.Gateway = x.gateway.Name
	}

	headSize := x.closeResponse()
	outcome.BytesReceived = x.releaseBody()
	if x.releaseRateLimit != nil {
		x.releaseRateLimit()
	}
	if x.call.Endpoint != nil {
		outcome.Backend = x.call.Endpoint.Addr
		x.call.End()
	}
	x.releaseBudget()
	x.endCounting()
	if x.tunnel != nil {
		c.Tunnels.Remove(x.tunnel)
	}

	outcome.Duration = time.Since(x.startTime)
	x.in.Conn.LimitSlot.EndRequest(x.startTime.Add(outcome.Duration))
	if c.AccessLogger.Format != "" && !x.policy.SkipAccessLog {
		c.AccessLogger.Write(x.in, x.clientIP, x.requestID(), &outcome)
	}
	if x.nginxClass != nil {
		x.reportToNginxClass(outcome, headSize)
	}
	c.Metrics.EndRequest(&outcome)

	// Reset x for the next request, but keep the header slices.
	*x = exchange{
		chain:        c,
		variableFunc: x.variableFunc,
		out:          message.Request{Header: x.out.Header.Reset()},
		response:     message.Response{Header: x.response.Header.Reset()},
	}
	c.exchangePool.Put(x)
}

// recordCause notes why the request gets no ordinary response from its backend. The first cause counts, so that an
// error page does not hide the failure that led to it.
func (x *exchange) recordCause(cause model.ResponseCause) { x.cause = cmp.Or(x.cause, cause) }

// respondWith replaces the response with an empty one that has the given status. Like redirect, reject and
// dropConnection, it always returns true, so that a filter can return its result.
func (x *exchange) respondWith(status int) bool {
	x.response.Body.Close()
	x.response = message.Response{Status: status, Header: x.response.Header.Reset(), CloseConn: x.response.CloseConn}
	x.responseSource = fromPolicy
	return true
}

// redirect responds with the given status and Location header.
func (x *exchange) redirect(status int, location string) bool {
	x.respondWith(status)
	x.response.Header.Add("Location", location)
	return true
}

// reject responds with an error status and a plain-text body that gives the reason.
func (x *exchange) reject(cause model.ResponseCause, status int, reason string) bool {
	x.recordCause(cause)
	x.respondWith(status)
	x.responseSource = fromProxyError
	x.response.Header.Add("Content-Type", "text/plain; charset=utf-8")
	x.response.Header.Add("X-Content-Type-Options", "nosniff")
	x.response.Body = message.BytesBody(fmt.Appendf(nil, "%d %s\n%s\n", status, http.StatusText(status), reason))
	return true
}

// dropConnection marks the connection to be closed without a response. The status appears only in logs and metrics.
func (x *exchange) dropConnection(cause model.ResponseCause, status int) bool {
	x.recordCause(cause)
	x.closeWithoutResponse = true
	return x.respondWith(status)
}

// requestID returns the client's X-Request-ID header, or else a random ID that is generated once per request.
func (x *exchange) requestID() string {
	if x.cachedRequestID == "" {
		x.cachedRequestID = x.in.Header.Get("X-Request-ID")
	}
	if x.cachedRequestID == "" {
		var random [16]byte
		binary.LittleEndian.PutUint64(random[:], rand.Uint64())
		binary.LittleEndian.PutUint64(random[8:], rand.Uint64())
		hex.Encode(x.requestIDBuf[:], random[:])
		x.cachedRequestID = message.UnsafeString(x.requestIDBuf[:])
	}
	return x.cachedRequestID
}

func (x *exchange) logDebug(msg string, err error) {
	x.chain.Log.Debug(msg, "host", strings.Clone(x.in.Host), "path", strings.Clone(x.in.Path),
		"status", x.response.Status, "error", err)
}
