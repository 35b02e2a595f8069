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

// classAccessLog returns the access log of the request's class; nil if it has none, or if --access-log decides.
func (x *exchange) classAccessLog() *model.AccessLog {
	if x.chain.AccessLogger.Format != "" || x.policy.SkipAccessLog {
		return nil
	}
	return x.nginxClass.AccessLog
}

// startTrace records the attempts at backends, if the class logs or counts them.
func startTrace(x *exchange) bool {
	if x.nginxClass == nil {
		return false
	}
	if log := x.classAccessLog(); log != nil || x.nginxClass.Flags.Metrics.Enabled {
		x.call.Trace = &upstream.Trace{
			Context:    x.ctx,
			Response:   &x.response,
			KeepHeader: log != nil && log.UsesBackendHeaders,
		}
		x.ctx = x.call.Trace
	}
	return false
}

// requestReport is a request of a class that was taken over, as ingress-nginx would log and count it.
type requestReport struct {
	*exchange
	outcome        record.Request
	totalBytesSent int64 // with the head
	attempts       []upstream.Attempt
	ingressHost    *table.Host // nil unless an Ingress has the host, and none has a rule for the path
}

// closeResponse closes the body of the response, which ends the life of its header. So for a class that was taken over,
// it first measures the head, and copies the header if the log needs it.
func (x *exchange) closeResponse() (headSize int64) {
	if x.nginxClass != nil && !x.dropped {
		headSize = responseHeadSize(&x.response)
		if x.nginxClass.AccessLog != nil && x.nginxClass.AccessLog.UsesSentHeaders {
			x.response.Header = x.response.Header.Clone()
		}
	}
	x.response.Body.Close()
	return headSize
}

// reportToClass logs and counts a request that has ended. head is the result of closeResponse.
func (x *exchange) reportToClass(outcome record.Request, head int64) {
	r := requestReport{exchange: x, outcome: outcome, totalBytesSent: head + outcome.BytesSent}
	if x.call.Trace != nil {
		r.attempts = x.call.Trace.Attempts
	}

	if !r.matchedRule() {
		port := x.routes.Plan.Port(route.IngressPort(x.in.Conn.TLS))
		name := table.NormalizeHost(x.in.Host)
		if port.ServesHost(name) {
			r.ingressHost = port.Host(name)
		}
	}

	if log := x.classAccessLog(); log != nil && (r.matchedRule() || r.ingressHost != nil || log.LogUnknownHosts) &&
		!slices.ContainsFunc(log.SkipURLs, func(p *regexp.Regexp) bool { return p.MatchString(x.in.Path + x.in.Query) }) {
		x.chain.AccessLogger.WriteFormat(log, r.lookupLogVariable)
	}
	if x.nginxClass.Flags.Metrics.Enabled {
		r.recordMetrics()
	}
}

func (r *requestReport) recordMetrics() {
	host := table.NormalizeHost(r.in.Host)
	sample := record.Sample{
		Source:           r.outcome.Source,
		Status:           r.statusCode(),
		Method:           r.in.Method,
		Host:             host,
		DefinedHost:      host == r.serverName(),
		Canary:           r.canaryUpstreamName(),
		Duration:         r.outcome.Duration,
		BytesReceived:    r.requestLength(),
		BytesSent:        r.totalBytesSent,
		ConnectDuration:  upstream.NotReached,
		HeaderDuration:   upstream.NotReached,
		ResponseDuration: upstream.NotReached,
	}
	if r.matchedRule() {
		sample.Path, sample.Service = cmp.Or(r.rule.OriginalPath, "/"), r.rule.FirstPool().Service.Name
	}

	if len(r.attempts) == 1 { // ingress-nginx cannot read the times of several
		a := &r.attempts[0]
		sample.ConnectDuration, sample.HeaderDuration, sample.ResponseDuration = a.ConnectDuration, a.HeaderDuration, r.responseTime(a)
	}
	r.chain.Metrics.Classes.Get(r.nginxClass).Observe(&sample)
}

// matchedRule reports whether an Ingress has a rule for the request.
func (r *requestReport) matchedRule() bool { return r.outcome.Source.Name != "" }

func (r *requestReport) statusCode() int { return cmp.Or(r.outcome.Status, statusClientGone) }

// serverName returns the host as an Ingress has it.
func (r *requestReport) serverName() string {
	switch {
	case r.matchedRule():
		return cmp.Or(r.rule.Host, "_")
	case r.ingressHost != nil:
		return r.ingressHost.Name
	}
	return "_"
}

// upstreamName returns the name that ingress-nginx gives to the backends of the rule.
func (r *requestReport) upstreamName() string {
	switch {
	case !r.matchedRule(), r.rule.Default && r.rule.FirstPool().IsZero(), r.errorPageStatus != 0 && (r.rule.ErrorPool == nil ||
		r.rule.ErrorPool.Service == r.nginxClass.Flags.DefaultBackend):
		return "upstream-default-backend"
	case r.errorPageStatus != 0:
		return "custom-default-backend-" + r.rule.ErrorPool.Service.Namespace + "-" + r.rule.ErrorPool.Service.Name
	}
	return r.rule.FirstPool().UpstreamName()
}

// canaryUpstreamName returns the name of the canary's backends if they have got the request.
func (r *requestReport) canaryUpstreamName() string {
	if r.pool == nil || !r.matchedRule() || len(r.rule.Backends) < 2 {
		return ""
	}
	if p := r.rule.Backends[1].Pool; p != r.rule.FirstPool() && r.routes.Pools.Get(p) == r.pool {
		return p.UpstreamName()
	}
	return ""
}

func (r *requestReport) responseTime(attempt *upstream.Attempt) time.Duration {
	if attempt.TotalDuration != upstream.NotReached {
		return attempt.TotalDuration
	}
	return r.startTime.Add(r.outcome.Duration).Sub(attempt.StartTime)
}

// requestLength returns the size that the request has in HTTP/1.1, without the framing of chunks.
func (r *requestReport) requestLength() int64 {
	in := r.in
	return int64(len(in.Method)+len(in.Target)+len(in.Host)+len("  HTTP/1.1\r\nHost: \r\n")) + int64(in.Header.Size()) +
		r.outcome.BytesReceived
}

// responseHeadSize returns the size that the head of a response has in HTTP/1.1.
func responseHeadSize(res *message.Response) int64 {
	size := len("HTTP/1.1 200 \r\n") + len(cmp.Or(res.Reason, http.StatusText(res.Status)))
	if _, dated := res.Header.Lookup("Date"); !dated {
		size += len("Date: \r\n") + len(http.TimeFormat)
	}
	switch {
	case !message.HasBody(http.MethodGet, res.Status):
	case res.Body.Length == message.UnknownLength:
		size += len("Transfer-Encoding: chunked\r\n")
	default:
		size += len("Content-Length: \r\n") + len(formatInt(res.Body.Length))
	}
	return int64(size) + int64(res.Header.Size())
}
