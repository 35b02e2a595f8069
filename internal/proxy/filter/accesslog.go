package filter

import (
	"cmp"
	"net/http"
	"regexp"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/record"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
	"minato/internal/route/table"
)

// statusClientGone is what nginx logs and counts if the client closes its connection before the response.
const statusClientGone = 499

// classLog returns the access log of the request's class; nil if it has none, or if --access-log decides.
func (x *exchange) classLog() *model.AccessLog {
	if x.chain.AccessLogger.Format != "" || x.policy.SkipAccessLog {
		return nil
	}
	return x.class.AccessLog
}

// startTrace records the attempts at backends, if the class logs or counts them.
func startTrace(x *exchange) bool {
	if x.class == nil {
		return false
	}
	if log := x.classLog(); log != nil || x.class.Flags.Metrics.Enabled {
		x.call.Trace = &upstream.Trace{
			Context:    x.ctx,
			Response:   &x.response,
			KeepHeader: log != nil && log.UsesBackendHeaders,
		}
		x.ctx = x.call.Trace
	}
	return false
}

// report is a request of a class that was taken over, as ingress-nginx would log and count it.
type report struct {
	*exchange
	outcome   record.Request
	bytesSent int64 // with the head
	attempts  []upstream.Attempt
	host      *table.Host // nil unless an Ingress has the host, and none has a rule for the path
}

// closeResponse closes the body of the response, which ends the life of its header. So for a class that was taken over,
// it first measures the head, and copies the header if the log needs it.
func (x *exchange) closeResponse() (head int64) {
	if x.class != nil && !x.silent {
		head = headSize(&x.response)
		if x.class.AccessLog != nil && x.class.AccessLog.UsesSentHeaders {
			x.response.Header = x.response.Header.Clone()
		}
	}
	x.response.Body.Close()
	return head
}

// reportToClass logs and counts a request that has ended. head is the result of closeResponse.
func (x *exchange) reportToClass(outcome record.Request, head int64) {
	r := report{exchange: x, outcome: outcome, bytesSent: head + outcome.BytesSent}
	if x.call.Trace != nil {
		r.attempts = x.call.Trace.Attempts
	}

	if !r.matched() {
		port := x.routes.Plan.Port(route.IngressPort(x.in.Conn.TLS))
		name := table.NormalizeHost(x.in.Host)
		if port.ServesHost(name) {
			r.host = port.Host(name)
		}
	}

	if log := x.classLog(); log != nil && (r.matched() || r.host != nil || log.LogUnknownHosts) &&
		!slices.ContainsFunc(log.SkipURLs, func(p *regexp.Regexp) bool { return p.MatchString(x.in.Path + x.in.Query) }) {
		x.chain.AccessLogger.WriteFormat(log, r.lookUp)
	}
	if x.class.Flags.Metrics.Enabled {
		r.count()
	}
}

func (r *report) count() {
	host := table.NormalizeHost(r.in.Host)
	s := record.Sample{
		Source:           r.outcome.Source,
		Status:           r.status(),
		Method:           r.in.Method,
		Host:             host,
		DefinedHost:      host == r.serverName(),
		Canary:           r.canary(),
		Duration:         r.outcome.Duration,
		BytesReceived:    r.requestLength(),
		BytesSent:        r.bytesSent,
		ConnectDuration:  upstream.NotReached,
		HeaderDuration:   upstream.NotReached,
		ResponseDuration: upstream.NotReached,
	}
	if r.matched() {
		s.Path, s.Service = cmp.Or(r.rule.OriginalPath, "/"), r.rule.FirstPool().Service.Name
	}

	if len(r.attempts) == 1 { // ingress-nginx cannot read the times of several
		a := &r.attempts[0]
		s.ConnectDuration, s.HeaderDuration, s.ResponseDuration = a.ConnectDuration, a.HeaderDuration, r.responseTime(a)
	}
	r.chain.Metrics.Classes.Get(r.class).Observe(&s)
}

// matched reports whether an Ingress has a rule for the request.
func (r *report) matched() bool { return r.outcome.Source.Name != "" }

func (r *report) status() int { return cmp.Or(r.outcome.Status, statusClientGone) }

// serverName returns the host as an Ingress has it.
func (r *report) serverName() string {
	switch {
	case r.matched():
		return cmp.Or(r.rule.Host, "_")
	case r.host != nil:
		return r.host.Name
	}
	return "_"
}

// upstreamName returns the name that ingress-nginx gives to the backends of the rule.
func (r *report) upstreamName() string {
	switch {
	case !r.matched(), r.rule.Default && r.rule.FirstPool().IsZero(), r.failure != 0 && (r.rule.ErrorPool == nil ||
		r.rule.ErrorPool.Service == r.class.Flags.DefaultBackend):
		return "upstream-default-backend"
	case r.failure != 0:
		return "custom-default-backend-" + r.rule.ErrorPool.Service.Namespace + "-" + r.rule.ErrorPool.Service.Name
	}
	return r.rule.FirstPool().UpstreamName()
}

// canary returns the name of the canary's backends if they have got the request.
func (r *report) canary() string {
	if r.pool == nil || !r.matched() || len(r.rule.Backends) < 2 {
		return ""
	}
	if p := r.rule.Backends[1].Pool; p != r.rule.FirstPool() && r.routes.Pools.Get(p) == r.pool {
		return p.UpstreamName()
	}
	return ""
}

func (r *report) responseTime(a *upstream.Attempt) time.Duration {
	if a.TotalDuration != upstream.NotReached {
		return a.TotalDuration
	}
	return r.start.Add(r.outcome.Duration).Sub(a.StartTime)
}

// requestLength returns the size that the request has in HTTP/1.1, without the framing of chunks.
func (r *report) requestLength() int64 {
	in := r.in
	return int64(len(in.Method)+len(in.Target)+len(in.Host)+len("  HTTP/1.1\r\nHost: \r\n")) + int64(in.Header.Size()) +
		r.outcome.BytesReceived
}

// headSize returns the size that the head of a response has in HTTP/1.1.
func headSize(res *message.Response) int64 {
	size := len("HTTP/1.1 200 \r\n") + len(cmp.Or(res.Reason, http.StatusText(res.Status)))
	if _, dated := res.Header.Lookup("Date"); !dated {
		size += len("Date: \r\n") + len(http.TimeFormat)
	}
	switch {
	case !message.HasBody(http.MethodGet, res.Status):
	case res.Body.Length == message.UnknownLength:
		size += len("Transfer-Encoding: chunked\r\n")
	default:
		size += len("Content-Length: \r\n") + len(decimal(res.Body.Length))
	}
	return int64(size) + int64(res.Header.Size())
}
