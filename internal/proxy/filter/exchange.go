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
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/record"
	"minato/internal/proxy/spool"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
	"minato/internal/sys/connlimit"
)

// exchange is one request on its way. It belongs to the goroutine that serves it, and is used again afterwards.
type exchange struct {
	chain        *Chain
	variableFunc func(name string) string // the method value, which would need an allocation each time

	ctx       context.Context
	in        *message.Request // as it came
	responder message.Responder
	startTime time.Time
	routes    *Routes
	gateway   *message.GatewayPort // nil: the request is for an Ingress
	origin

	path          table.Path  // in its normal form
	rule          *table.Rule // nil until it is found
	policy        *model.RoutePolicy
	proxyConfig   *model.ProxyConfig // of the rule, or else of the port; may be nil
	nginxClass    *model.ProxyConfig // the same, but nil unless they are those of a class that was taken over
	backendPolicy *model.RoutePolicy // of the chosen backend; nil if it has none
	requireHTTPS  bool
	expander      model.Expander

	clientAuth  *model.ClientAuth    // of the host; may be nil
	certVerdict *message.CertVerdict // nil unless the client has shown a certificate that the host asks for

	budgetClaim                                                 connlimit.Claim
	budgetChecked, overBudget, flushResponse, holdsUploadWindow bool // see budget.go

	releaseLimiter func()         // of the limiter; may be nil
	authHeader     message.Header // of the answer from the server of auth-url

	out             message.Request // for the backend
	pool            *upstream.Pool
	call            upstream.Call
	smallBody       *[maxSmallBodySize + 1]byte // has a small body
	spooledBody     *spool.Body                 // has a buffered one
	upload          *upload                     // streams any other
	bytesReceived   int64                       // bytes of a body, unless upload has them
	cachedRequestID string                      // see requestID
	requestIDBuf    [32]byte

	response        message.Response
	source          responseSource
	errorPageStatus int  // the status that the default backend answers; 0: it has not been asked
	loggedStatus    int  // the status for metrics and the log, if the client gets it in another form
	dropped         bool // the client gets no response
	bytesSent       int64
}

// responseSource says who has given a response.
type responseSource uint8

const (
	fromPolicy     responseSource = iota // it is what the rule asks for, such as a redirect
	fromProxyError                       // the proxy refuses the request, or has no response of a backend
	fromBackend
)

// emptyPolicy is the policy of a request that has no rule.
var emptyPolicy = new(model.RoutePolicy)

func newExchange(c *Chain) *exchange {
	x := &exchange{chain: c}
	x.variableFunc = x.variableValue
	return x
}

func (c *Chain) beginExchange(ctx context.Context, in *message.Request, responder message.Responder) *exchange {
	c.Metrics.BeginRequest(in.Conn.Gateway != nil)
	x := c.exchangePool.Get().(*exchange)
	x.ctx, x.in, x.responder, x.startTime, x.routes, x.policy = ctx, in, responder, time.Now(), c.Routes(), emptyPolicy
	x.gateway = in.Conn.Gateway
	return x
}

// finish frees what the request has used, counts it, and logs it.
func (x *exchange) finish() {
	c := x.chain
	r := record.Request{
		StartTime: x.startTime,
		Status:    cmp.Or(x.loggedStatus, x.response.Status),
		BytesSent: x.bytesSent,
		Retries:   x.call.Retries,
	}

	head := x.closeResponse()
	r.BytesReceived = x.releaseBody()
	if x.releaseLimiter != nil {
		x.releaseLimiter()
	}
	if x.call.Endpoint != nil {
		r.Backend = x.call.Endpoint.Addr
		x.call.End()
	}

	x.budgetClaim.Release()
	if x.holdsUploadWindow {
		c.uploadWindows.adjustUploads(x, -1)
	}
	if x.rule != nil {
		r.Source = x.rule.Source
	}
	if x.gateway != nil {
		r.Gateway = x.gateway.Name
	}

	r.Duration = time.Since(x.startTime)
	x.in.Conn.LimitSlot.EndRequest(x.startTime.Add(r.Duration))
	if c.AccessLogger.Format != "" && !x.policy.SkipAccessLog {
		c.AccessLogger.Write(x.in, x.clientIP, x.requestID(), &r)
	}
	if x.nginxClass != nil {
		x.reportToClass(r, head)
	}

	c.Metrics.EndRequest(&r)
	*x = exchange{
		chain:        c,
		variableFunc: x.variableFunc,
		out:          message.Request{Header: x.out.Header.Reset()},
		response:     message.Response{Header: x.response.Header.Reset()},
	}
	c.exchangePool.Put(x)
}

// respondWith begins a response of the proxy itself. It returns true, as a filter does that has answered.
func (x *exchange) respondWith(status int) bool {
	x.response.Body.Close()
	x.response = message.Response{Status: status, Header: x.response.Header.Reset(), CloseConn: x.response.CloseConn}
	x.source = fromPolicy
	return true
}

// redirect answers with a redirect.
func (x *exchange) redirect(status int, location string) bool {
	x.respondWith(status)
	x.response.Header.Add("Location", location)
	return true
}

// reject answers with an error, and with a sentence that says why.
func (x *exchange) reject(status int, reason string) bool {
	x.respondWith(status)
	x.source = fromProxyError
	x.response.Header.Add("Content-Type", "text/plain; charset=utf-8")
	x.response.Header.Add("X-Content-Type-Options", "nosniff")
	x.response.Body = message.BytesBody(fmt.Appendf(nil, "%d %s\n%s\n", status, http.StatusText(status), reason))
	return true
}

// dropConnection closes the connection without a response. The status is only counted.
func (x *exchange) dropConnection(status int) bool {
	x.dropped = true
	return x.respondWith(status)
}

// requestID returns the header X-Request-ID, or a random text that stays the same for the whole exchange.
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
