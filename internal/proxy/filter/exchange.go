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
	chain    *Chain
	variable func(name string) string // the method value, which would need an allocation each time

	ctx       context.Context
	in        *message.Request // as it came
	responder message.Responder
	start     time.Time
	routes    *Routes
	gateway   *message.GatewayPort // nil: the request is for an Ingress
	origin

	path      table.Path  // in its normal form
	rule      *table.Rule // nil until it is found
	policy    *model.RoutePolicy
	settings  *model.ProxyConfig // of the rule, or else of the port; may be nil
	class     *model.ProxyConfig // the same, but nil unless they are those of a class that was taken over
	share     *model.RoutePolicy // of the chosen backend; nil if it has none
	onlyHTTPS bool
	texts     model.Expander

	clients *model.ClientAuth    // of the host; may be nil
	verdict *message.CertVerdict // nil unless the client has shown a certificate that the host asks for

	claim                               connlimit.Claim
	claimed, uncounted, flush, inWindow bool // see budget.go

	release    func()         // of the limiter; may be nil
	authHeader message.Header // of the answer from the server of auth-url

	out      message.Request // for the backend
	pool     *upstream.Pool
	call     upstream.Call
	content  *[smallBody + 1]byte // has a small body
	spooled  *spool.Body          // has a buffered one
	upload   *upload              // streams any other
	received int64                // bytes of a body, unless upload has them
	id       string               // see requestID
	idText   [32]byte

	response message.Response
	source   source
	failure  int  // the status that the default backend answers; 0: it has not been asked
	counted  int  // the status for metrics and the log, if the client gets it in another form
	silent   bool // the client gets no response
	sent     int64
}

// source says who has given a response.
type source uint8

const (
	fromPolicy  source = iota // it is what the rule asks for, such as a redirect
	fromRefusal               // the proxy refuses the request, or has no response of a backend
	fromBackend
)

// noPolicy is the policy of a request that has no rule.
var noPolicy = new(model.RoutePolicy)

func newExchange(c *Chain) *exchange {
	x := &exchange{chain: c}
	x.variable = x.value
	return x
}

func (c *Chain) begin(ctx context.Context, in *message.Request, responder message.Responder) *exchange {
	c.Metrics.BeginRequest(in.Conn.Gateway != nil)
	x := c.exchanges.Get().(*exchange)
	x.ctx, x.in, x.responder, x.start, x.routes, x.policy = ctx, in, responder, time.Now(), c.Routes(), noPolicy
	x.gateway = in.Conn.Gateway
	return x
}

// end frees what the request has used, counts it, and logs it.
func (x *exchange) end() {
	c := x.chain
	r := record.Request{
		StartTime: x.start,
		Status:    cmp.Or(x.counted, x.response.Status),
		BytesSent: x.sent,
		Retries:   x.call.Retries,
	}

	head := x.closeResponse()
	r.BytesReceived = x.endBody()
	if x.release != nil {
		x.release()
	}
	if x.call.Endpoint != nil {
		r.Backend = x.call.Endpoint.Addr
		x.call.End()
	}

	x.claim.Release()
	if x.inWindow {
		c.windows.count(x, -1)
	}
	if x.rule != nil {
		r.Source = x.rule.Source
	}
	if x.gateway != nil {
		r.Gateway = x.gateway.Name
	}

	r.Duration = time.Since(x.start)
	x.in.Conn.LimitSlot.EndRequest(x.start.Add(r.Duration))
	if c.AccessLogger.Format != "" && !x.policy.SkipAccessLog {
		c.AccessLogger.Write(x.in, x.client, x.requestID(), &r)
	}
	if x.class != nil {
		x.reportToClass(r, head)
	}

	c.Metrics.EndRequest(&r)
	*x = exchange{
		chain:    c,
		variable: x.variable,
		out:      message.Request{Header: x.out.Header.Reset()},
		response: message.Response{Header: x.response.Header.Reset()},
	}
	c.exchanges.Put(x)
}

// answer begins a response of the proxy itself. It returns true, as a filter does that has answered.
func (x *exchange) answer(status int) bool {
	x.response.Body.Close()
	x.response = message.Response{Status: status, Header: x.response.Header.Reset(), CloseConn: x.response.CloseConn}
	x.source = fromPolicy
	return true
}

// redirect answers with a redirect.
func (x *exchange) redirect(status int, location string) bool {
	x.answer(status)
	x.response.Header.Add("Location", location)
	return true
}

// refuse answers with an error, and with a sentence that says why.
func (x *exchange) refuse(status int, text string) bool {
	x.answer(status)
	x.source = fromRefusal
	x.response.Header.Add("Content-Type", "text/plain; charset=utf-8")
	x.response.Header.Add("X-Content-Type-Options", "nosniff")
	x.response.Body = message.BytesBody(fmt.Appendf(nil, "%d %s\n%s\n", status, http.StatusText(status), text))
	return true
}

// drop closes the connection without a response. The status is only counted.
func (x *exchange) drop(status int) bool {
	x.silent = true
	return x.answer(status)
}

// requestID returns the header X-Request-ID, or a random text that stays the same for the whole exchange.
func (x *exchange) requestID() string {
	if x.id == "" {
		x.id = x.in.Header.Get("X-Request-ID")
	}
	if x.id == "" {
		var random [16]byte
		binary.LittleEndian.PutUint64(random[:], rand.Uint64())
		binary.LittleEndian.PutUint64(random[8:], rand.Uint64())
		hex.Encode(x.idText[:], random[:])
		x.id = message.UnsafeString(x.idText[:])
	}
	return x.id
}

func (x *exchange) debug(text string, err error) {
	x.chain.Log.Debug(text, "host", strings.Clone(x.in.Host), "path", strings.Clone(x.in.Path),
		"status", x.response.Status, "error", err)
}
