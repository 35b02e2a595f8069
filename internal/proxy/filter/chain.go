// Package filter implements the proxy's HTTP request handling: routing, access control, rewriting and forwarding. Its
// Chain is the message.Handler of every HTTP server in the proxy, so no request bypasses it.
//
// chain.go lists the filters in the order in which they run. A filter may fill in the response, but never writes to a
// connection. A filter that the rule does not use returns immediately.
//
// An "ingress-nginx class" is an IngressClass that minato has taken over from ingress-nginx. For such a class, the
// filters also reproduce the ConfigMap settings and the quirks of ingress-nginx.
package filter

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/compress"
	"minato/internal/proxy/message"
	"minato/internal/proxy/record"
	"minato/internal/proxy/spool"
	"minato/internal/proxy/tunnel"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
)

// requestFilters run in this order until one of them produces a response and returns true. As in nginx, responses that
// need no backend come before access control.
var requestFilters = [...]func(*exchange) (answered bool){
	identifyClient,             // clientip.go
	checkSyntax,                // syntax.go
	detectLoop,                 // loop.go
	findRule,                   // rule.go; first applies the filters of a listener, in listenerauth.go
	acquireBudget,              // budget.go
	requireTLSForClientCert,    // clientcert.go
	redirectToAppRoot,          // directresponse.go
	handlePreflight,            // cors.go
	serveDirectResponse,        // directresponse.go
	redirectToHTTPS,            // directresponse.go
	applySnippetRequestHeaders, // snippet.go
	enforceRateLimits,          // ratelimit.go
	checkAccess,                // access.go
	checkBodySize,              // body.go
	rewriteTarget,              // rewrite.go
	choosePool,                 // pool.go
	prepareBody,                // body.go
	buildBackendHeader,         // forward.go
	mirrorToServers,            // mirror.go
	applyBackendPolicy,         // modify.go
	startTrace,                 // accesslog.go
	forwardToBackend,           // forward.go
}

// responseFilters run in this order on every response, whether it comes from a backend or from the proxy itself.
var responseFilters = [...]func(*exchange){
	redirectOnError,         // failure.go
	serveErrorPage,          // failure.go
	convertErrorToGRPC,      // grpc.go
	adaptResponseAsNginx,    // nginxresponse.go
	setClassResponseHeaders, // proxyconfig.go
	setResponseHeaders,      // header.go
	setAffinityCookie,       // affinity.go
	substituteBody,          // substitute.go
	compressBody,            // compress.go
	limitResponseRate,       // bandwidth.go
}

// Config holds the settings and dependencies of a Chain.
type Config struct {
	route.Settings
	Ports           route.Ports    // the public ports that clients connect to
	Routes          func() *Routes // returns the current routes
	Class           string         // the IngressClass served at its own address; "" for the shared address
	Resolver        *upstream.Resolver
	LoopToken       string        // identifies this minato instance, to detect request loops
	BodyReadTimeout time.Duration // how long a client may pause while sending a body
	// RequestTimeout returns how long a streamed response may last although the routes have come to refuse its request.
	RequestTimeout   func() time.Duration
	Spool            *spool.Store
	Budget           *connlimit.Budget
	Tunnels          *tunnel.Set
	Running          *RunningRequests // may be nil
	Metrics          *record.Metrics
	AccessLogger     record.AccessLogger
	Log              *slog.Logger
	OnBackendFailure func(model.BackendFailure) // see proxy.Config
}

// Routes is an immutable routing plan together with its backend pools.
type Routes struct {
	Plan  *route.Plan
	Pools upstream.Pools
}

// Chain handles requests by running them through the filters.
type Chain struct {
	Config
	httpPort, httpsPort string

	limiters        rateLimiterTable
	authCache       upstream.FetchCache
	mirrors         mirrorTracker
	uploadWindows   uploadWindows
	failureThrottle *failureThrottle
	encoders        compress.EncoderPool
	exchangePool    sync.Pool
}

// New returns a Chain for cfg. Call Close after the last request has finished.
func New(cfg Config) *Chain {
	c := &Chain{
		Config:    cfg,
		httpPort:  strconv.Itoa(int(cfg.Ports.HTTP)),
		httpsPort: strconv.Itoa(int(cfg.Ports.HTTPS)),
		mirrors: mirrorTracker{
			baseCtx:        cfg.Resolver.Dialer.BaseContext,
			log:            cfg.Log,
			inFlightByPool: map[*upstream.Pool]int{},
		},
		uploadWindows:   uploadWindows{byConn: map[*message.Conn]connUploadWindow{}},
		failureThrottle: newFailureThrottle(),
	}
	c.exchangePool.New = func() any { return newExchange(c) }
	return c
}

// Serve implements message.Handler. It runs the filters for one request and sends the response.
func (c *Chain) Serve(ctx context.Context, in *message.Request, client message.Responder) {
	// Mark the connection as busy. That fails if the connection is already closed.
	if !in.Conn.LimitSlot.BeginRequest() {
		return
	}

	x := c.beginExchange(ctx, in, client)
	defer x.finish()
	x.beginCounting()

	for _, filter := range &requestFilters {
		if filter(x) {
			break
		}
	}
	acquireBudget(x) // a filter may have responded before acquireBudget ran

	for _, filter := range &responseFilters {
		filter(x)
	}
	if x.closeWithoutResponse {
		return
	}
	// Respond with 500 instead if expanding the variables has exceeded the size limit. Do not do so for a request that is
	// over budget: the 500 has a body, and sending it could block on a slow client.
	if !x.overBudget {
		checkExpansionLimit(x)
	}

	if backend := x.response.Tunnel; backend != nil {
		x.response.Tunnel = x.trackTunnel(tunnel.Upgraded, backend, func() { backend.Close() })
	}

	var err error
	x.response.FlushBeforeReturn = x.waitForFlush
	x.bytesSent, err = client.Respond(&x.response)
	if err != nil {
		x.logDebug("ingress: response cut off", err)
	}
}

// Forget drops the metrics and rate limit state of a deleted Ingress or route.
func (c *Chain) Forget(source model.ObjectRef) {
	c.Metrics.Forget(source)
	c.limiters.forget(source)
}

// Close waits for all mirrored requests to finish.
func (c *Chain) Close() { c.mirrors.sendWG.Wait() }
