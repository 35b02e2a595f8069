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
	identifyClient,  // clientip.go
	checkSyntax,     // syntax.go
	stopLoop,        // loop.go
	findRule,        // rule.go
	claimRoom,       // budget.go
	redirectRoot,    // directresponse.go
	answerPreflight, // cors.go
	giveAnswer,      // directresponse.go
	redirectToHTTPS, // directresponse.go
	changeInput,     // snippet.go
	limitRequests,   // ratelimit.go
	checkAccess,     // access.go
	limitBody,       // body.go
	rewriteTarget,   // rewrite.go
	choosePool,      // pool.go
	takeBody,        // body.go
	buildHeader,     // forward.go
	mirror,          // mirror.go
	applyShare,      // modify.go
	startTrace,      // accesslog.go
	forward,         // forward.go
}

// responseFilters change every response, whoever has given it.
var responseFilters = [...]func(*exchange){
	redirectError,   // failure.go
	replaceError,    // failure.go
	speakGRPC,       // grpc.go
	adaptResponse,   // nginxresponse.go
	setClassHeaders, // class.go
	setHeaders,      // header.go
	keepSession,     // affinity.go
	substituteBody,  // substitute.go
	compressBody,    // compress.go
	limitSpeed,      // bandwidth.go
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

	limiters  limiters
	answers   upstream.FetchCache
	mirrors   mirrors
	windows   windows
	failures  *failures
	encoders  compress.EncoderPool
	exchanges sync.Pool
}

// New returns a Chain. Close it when no request is left.
func New(cfg Config) *Chain {
	c := &Chain{Config: cfg, httpPort: strconv.Itoa(int(cfg.Ports.HTTP)), httpsPort: strconv.Itoa(int(cfg.Ports.HTTPS))}
	c.mirrors = mirrors{life: cfg.Resolver.Dialer.BaseContext, log: cfg.Log, copies: map[*upstream.Pool]int{}}
	c.windows.byConn, c.failures = map[*message.Conn]window{}, newFailures()
	c.exchanges.New = func() any { return newExchange(c) }
	return c
}

// Serve is for message.Handler.
func (c *Chain) Serve(ctx context.Context, in *message.Request, client message.Responder) {
	if !in.Conn.LimitSlot.BeginRequest() {
		return
	}

	x := c.begin(ctx, in, client)
	defer x.end()

	for _, filter := range &requestFilters {
		if filter(x) {
			break
		}
	}

	claimRoom(x) // if a filter has answered before it
	for _, filter := range &responseFilters {
		filter(x)
	}

	if x.silent {
		return
	}
	if !x.uncounted { // a body could wait for the client
		checkTexts(x)
	}

	var err error
	x.response.Flush = x.flush
	if x.sent, err = client.Respond(&x.response); err != nil {
		x.debug("ingress: response cut off", err)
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
func (c *Chain) Close() { c.mirrors.sending.Wait() }
