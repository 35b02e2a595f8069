package filter

import (
	"cmp"
	"net/http"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/record"
	"minato/internal/proxy/upstream"
	"minato/internal/route"
	"minato/internal/route/table"
)

// statusClientGone is the status that nginx logs if the client closes its connection before the response.
const statusClientGone = 499

// classAccessLog returns the access log settings of the request's ingress-nginx class. It returns nil if the class has
// none, if the rule disables logging, or if the --access-log flag overrides them.
func (x *exchange) classAccessLog() *model.AccessLog {
	if x.chain.AccessLogger.Format != "" || x.policy.SkipAccessLog {
		return nil
	}
	return x.nginxClass.AccessLog
}

// startTrace enables tracing of backend attempts if the ingress-nginx class needs them for its access log or metrics.
func startTrace(x *exchange) bool {
	if x.nginxClass == nil {
		return false
	}

	accessLog := x.classAccessLog()
	if accessLog != nil || x.nginxClass.Flags.Metrics.Enabled {
		x.call.Trace = &upstream.Trace{
			Context:    x.ctx,
			Response:   &x.response,
			KeepHeader: accessLog != nil && accessLog.LogsBackendResponseHeaders,
		}
		x.ctx = x.call.Trace
	}
	return false
}

// requestReport describes a finished request for the access log and metrics of an ingress-nginx class.
type requestReport struct {
	*exchange
	outcome        record.Request
	totalBytesSent int64 // includes the status line and headers
	attempts       []upstream.Attempt
	ingressHost    *table.Host // set only if an Ingress has the host but no rule matches the path
}

// closeResponse closes the response body, after which the response header must not be read. So for an ingress-nginx
// class, it first measures the status line and headers, and copies the header if the access log prints parts of it.
func (x *exchange) closeResponse() (headSize int64) {
	if x.nginxClass != nil && !x.closeWithoutResponse {
		headSize = responseHeadSize(&x.response)
		if x.nginxClass.AccessLog != nil && x.nginxClass.AccessLog.LogsClientResponseHeaders {
			x.response.Header = x.response.Header.Clone()
		}
	}

	x.response.Body.Close()
	return headSize
}

// reportToNginxClass writes a finished request to the access log and metrics of its ingress-nginx class. headSize is
// the result of closeResponse.
func (x *exchange) reportToNginxClass(outcome record.Request, headSize int64) {
	report := requestReport{exchange: x, outcome: outcome, totalBytesSent: headSize + outcome.BytesSent}
	if x.call.Trace != nil {
		report.attempts = x.call.Trace.Attempts
	}
	// No path has matched, but the host may still belong to an Ingress. serverName and shouldLog need that host.
	if !report.matchedRule() {
		port := x.routes.Plan.Port(route.IngressPort(x.in.Conn.TLS))
		host := table.NormalizeHost(x.in.Host)
		if port.ServesHost(host) {
			report.ingressHost = port.Host(host)
		}
	}

	accessLog := x.classAccessLog()
	if accessLog != nil && report.shouldLog(accessLog) {
		x.chain.AccessLogger.WriteFormat(accessLog, report.lookupLogVariable)
	}
	if x.nginxClass.Flags.Metrics.Enabled {
		report.recordMetrics()
	}
}

// shouldLog reports whether the request belongs in the access log, which may exclude unknown hosts and certain URLs.
func (r *requestReport) shouldLog(accessLog *model.AccessLog) bool {
	knownHost := r.matchedRule() || r.ingressHost != nil
	if !knownHost && !accessLog.LogUnknownHosts {
		return false
	}

	for _, pattern := range accessLog.SkipURLs {
		if pattern.MatchString(r.in.Path + r.in.Query) {
			return false
		}
	}
	return true
}

func (r *requestReport) recordMetrics() {
	host := table.NormalizeHost(r.in.Host)
	sample := record.RequestSample{
		Source:           r.outcome.Source,
		Status:           r.statusCode(),
		Method:           r.in.Method,
		Host:             host,
		IsExactHost:      host == r.serverName(),
		Canary:           r.canaryUpstreamName(),
		Duration:         r.outcome.Duration,
		BytesReceived:    r.requestLength(),
		BytesSent:        r.totalBytesSent,
		ConnectDuration:  upstream.NotReached,
		HeaderDuration:   upstream.NotReached,
		ResponseDuration: upstream.NotReached,
	}
	if r.matchedRule() {
		sample.Path = cmp.Or(r.rule.OriginalPath, "/")
		sample.Service = r.rule.FirstPool().Service.Name
	}
	if len(r.attempts) == 1 { // ingress-nginx cannot parse the timings of multiple attempts
		attempt := &r.attempts[0]
		sample.ConnectDuration = attempt.ConnectDuration
		sample.HeaderDuration = attempt.HeaderDuration
		sample.ResponseDuration = r.responseTime(attempt)
	}

	r.chain.Metrics.Classes.Get(r.nginxClass).Observe(&sample)
}

// matchedRule reports whether the request matched a rule of an Ingress.
func (r *requestReport) matchedRule() bool { return r.outcome.Source.Name != "" }

func (r *requestReport) statusCode() int { return cmp.Or(r.outcome.Status, statusClientGone) }

// serverName returns the host as it is written in the Ingress, or "_" for the catch-all server.
func (r *requestReport) serverName() string {
	switch {
	case r.matchedRule():
		return cmp.Or(r.rule.Host, "_")
	case r.ingressHost != nil:
		return r.ingressHost.Name
	}
	return "_"
}

// upstreamName returns the name of the nginx upstream that would have served the request in ingress-nginx.
func (r *requestReport) upstreamName() string {
	const defaultUpstream = "upstream-default-backend"
	if !r.matchedRule() || r.rule.IsDefaultWithoutBackend() {
		return defaultUpstream
	}
	if r.errorPageStatus == 0 {
		return r.rule.FirstPool().UpstreamName()
	}

	errorPool := r.rule.ErrorPool
	if errorPool == nil || errorPool.Service == r.nginxClass.Flags.DefaultBackend {
		return defaultUpstream
	}
	return "custom-default-backend-" + errorPool.Service.Namespace + "-" + errorPool.Service.Name
}

// canaryUpstreamName returns the upstream name of the canary if the request was sent to it, and "" otherwise.
func (r *requestReport) canaryUpstreamName() string {
	if r.pool == nil || !r.matchedRule() || len(r.rule.Backends) < 2 {
		return ""
	}

	canary := r.rule.Backends[1].Pool
	if canary != r.rule.FirstPool() && r.routes.Pools.Get(canary) == r.pool {
		return canary.UpstreamName()
	}
	return ""
}

// responseTime returns how long an attempt took. The final attempt lasts until the client's request has ended.
func (r *requestReport) responseTime(attempt *upstream.Attempt) time.Duration {
	if attempt.TotalDuration != upstream.NotReached {
		return attempt.TotalDuration
	}
	endTime := r.startTime.Add(r.outcome.Duration)
	return endTime.Sub(attempt.StartTime)
}

// requestLength returns the size that the request would have in HTTP/1.1, without chunk framing.
func (r *requestReport) requestLength() int64 {
	req := r.in
	lineAndHost := len(req.Method) + len(req.Target) + len(req.Host) + len("  HTTP/1.1\r\nHost: \r\n")
	return int64(lineAndHost) + int64(req.Header.Size()) + r.outcome.BytesReceived
}

// responseHeadSize returns the size that the status line and headers of a response would have in HTTP/1.1.
func responseHeadSize(res *message.Response) int64 {
	reason := cmp.Or(res.Reason, http.StatusText(res.Status))
	size := len("HTTP/1.1 200 \r\n") + len(reason)

	// Add the headers that the HTTP server writes itself: Date, and the framing of the body.
	if _, hasDate := res.Header.Lookup("Date"); !hasDate {
		size += len("Date: \r\n") + len(http.TimeFormat)
	}
	if message.HasBody(http.MethodGet, res.Status) {
		if res.Body.Length == message.UnknownLength {
			size += len("Transfer-Encoding: chunked\r\n")
		} else {
			size += len("Content-Length: \r\n") + len(formatInt(res.Body.Length))
		}
	}
	return int64(size) + int64(res.Header.Size())
}
