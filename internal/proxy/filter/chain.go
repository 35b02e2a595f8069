// Package filter makes every decision about a request, between the engine that has read it and the backend. It is the
// message.Handler of both engines, and no request goes around it.
//
// chain.go lists the filters in their order, and each of them has a file. A filter fills the response, and never writes
// to a connection. A filter that a rule does not use returns at once.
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
	"minato/internal/proxy/upstream"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
)

// requestFilters run in this order, until one of them has answered. As in nginx, the answers that need no backend come
// before access control.
var requestFilters = [...]func(*exchange) (answered bool){
	identifyClient,      // clientip.go
	checkSyntax,         // syntax.go
	detectLoop,          // loop.go
	findRule,            // rule.go
	acquireBudget,       // budget.go
	redirectToAppRoot,   // directresponse.go
	handlePreflight,     // cors.go
	serveDirectResponse, // directresponse.go
	redirectToHTTPS,     // directresponse.go
	applyInputHeaders,   // snippet.go
	enforceRateLimits,   // ratelimit.go
	checkAccess,         // access.go
	checkBodySize,       // body.go
	rewriteTarget,       // rewrite.go
	choosePool,          // pool.go
	prepareBody,         // body.go
	buildBackendHeader,  // forward.go
	mirrorToServers,     // mirror.go
	applyBackendPolicy,  // modify.go
	startTrace,          // accesslog.go
	forwardToBackend,    // forward.go
}

// responseFilters change every response, whoever has given it.
var responseFilters = [...]func(*exchange){
	redirectOnError,         // failure.go
	serveErrorPage,          // failure.go
	convertErrorToGRPC,      // grpc.go
	adaptResponseAsNginx,    // nginxresponse.go
	setClassResponseHeaders, // class.go
	setResponseHeaders,      // header.go
	setAffinityCookie,       // affinity.go
	substituteBody,          // substitute.go
	compressBody,            // compress.go
	limitResponseRate,       // bandwidth.go
}

// Config is what a Chain needs.
type Config struct {
	route.Settings
	Ports            route.Ports    // at which clients reach the proxy
	Routes           func() *Routes // the current ones
	Class            string         // whose own address it serves; empty: the shared one
	Resolver         *upstream.Resolver
	LoopToken        string        // see LoopToken
	BodyReadTimeout  time.Duration // how long a client may pause within a body
	Spool            *spool.Store
	Budget           *connlimit.Budget
	Metrics          *record.Metrics
	AccessLogger     record.AccessLogger
	Log              *slog.Logger
	OnBackendFailure func(model.BackendFailure) // see proxy.Config
}

// Routes is what requests are looked up in. It is immutable.
type Routes struct {
	Plan  *route.Plan
	Pools upstream.Pools
}

// Chain takes requests through the filters.
type Chain struct {
	Config
	httpPort, httpsPort string

	limiters        limiterSet
	authCache       upstream.FetchCache
	mirrors         mirrorTracker
	uploadWindows   uploadWindows
	failureThrottle *failureThrottle
	encoders        compress.EncoderPool
	exchangePool    sync.Pool
}

// New returns a Chain. Close it when no request is left.
func New(cfg Config) *Chain {
	c := &Chain{Config: cfg, httpPort: strconv.Itoa(int(cfg.Ports.HTTP)), httpsPort: strconv.Itoa(int(cfg.Ports.HTTPS))}
	c.mirrors = mirrorTracker{baseCtx: cfg.Resolver.Dialer.BaseContext, log: cfg.Log, inFlightByPool: map[*upstream.Pool]int{}}
	c.uploadWindows.byConn, c.failureThrottle = map[*message.Conn]connWindow{}, newFailureThrottle()
	c.exchangePool.New = func() any { return newExchange(c) }
	return c
}

// Serve is for message.Handler.
func (c *Chain) Serve(ctx context.Context, in *message.Request, client message.Responder) {
	if !in.Conn.LimitSlot.BeginRequest() {
		return
	}

	x := c.beginExchange(ctx, in, client)
	defer x.finish()

	for _, filter := range &requestFilters {
		if filter(x) {
			break
		}
	}

	acquireBudget(x) // if a filter has answered before it
	for _, filter := range &responseFilters {
		filter(x)
	}

	if x.dropped {
		return
	}
	if !x.overBudget { // a body could wait for the client
		checkExpansionLimit(x)
	}

	var err error
	x.response.Flush = x.flushResponse
	if x.bytesSent, err = client.Respond(&x.response); err != nil {
		x.logDebug("ingress: response cut off", err)
	}
}

// Forget frees what is kept for a deleted Ingress or route.
func (c *Chain) Forget(source model.ObjectRef) {
	c.Metrics.Forget(source)
	if source.Kind == record.KindIngress {
		c.limiters.forget(source.ObjectName)
	}
}

// Close waits for the copies of requests.
func (c *Chain) Close() { c.mirrors.senders.Wait() }
