package filter

import (
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
)

// lookupLogVariable returns a variable of the access log. As in nginx, only some variables are set although they are empty.
func (r *requestReport) lookupLogVariable(name string) (value string, set bool) {
	switch name {
	case "proxy_alternative_upstream_name":
		return r.canaryUpstreamName(), true
	case "is_args":
		return r.variableValue(name), true
	case "remote_port":
		if r.clientIP == r.in.Conn.PeerString { // else a header has named the client
			value = strconv.Itoa(int(r.in.Conn.PeerPort))
		}
		return value, true
	case "https":
		if r.in.Conn.TLS {
			value = "on"
		}
		return value, true
	case "namespace", "ingress_name", "service_name", "service_port", "location_path":
		if r.matchedRule() && (len(r.rule.Backends) > 0 || !strings.HasPrefix(name, "service")) {
			value = r.variableValue(name)
		}
		return value, true
	}

	if header, is := strings.CutPrefix(name, "sent_http_"); is {
		return r.sentHeaderVariable(header)
	}
	if rest, is := strings.CutPrefix(name, "upstream_"); is {
		return r.upstreamVariable(rest)
	}

	value = r.generalVariable(name)
	return value, value != ""
}

func (r *requestReport) generalVariable(name string) string {
	in := r.in
	end := r.startTime.Add(r.outcome.Duration)
	switch name {
	case model.UnknownVariable:
		return ""
	case "request":
		return in.Method + " " + in.Target + " " + in.Protocol
	case "request_uri": // as the client has written it
		return in.Path + in.Query
	case "server_name":
		return r.serverName()
	case "scheme": // of the connection, whatever a proxy in front says
		if in.Conn.TLS {
			return "https"
		}
		return "http"
	case "proxy_protocol_addr":
		if r.nginxClass.TrustedProxies.ProxyProtocol {
			return in.Conn.PeerString
		}
		return ""
	case "status":
		return strconv.Itoa(r.statusCode())
	case "body_bytes_sent":
		return formatInt(r.outcome.BytesSent)
	case "bytes_sent":
		return formatInt(r.totalBytesSent)
	case "request_length":
		return formatInt(r.requestLength())
	case "request_time":
		return formatSeconds(r.outcome.Duration)
	case "time_local":
		return end.Format("02/Jan/2006:15:04:05 -0700")
	case "time_iso8601":
		return end.Format("2006-01-02T15:04:05-07:00")
	case "msec":
		return formatSeconds(time.Duration(end.UnixNano()))
	case "hostname":
		name, _ := os.Hostname() // without one, the variable is not set
		return name
	case "pid":
		return strconv.Itoa(os.Getpid())
	case "proxy_upstream_name", "proxy_host":
		return r.upstreamName()
	}

	if r.rule == nil { // some variables read it
		r.rule = &table.Rule{Policy: emptyPolicy}
	}
	return r.variableValue(name)
}

func (r *requestReport) sentHeaderVariable(name string) (value string, set bool) {
	if r.dropped {
		return "", false
	}
	length := r.response.Body.Length
	if name == "content_length" {
		return formatInt(length), length != message.UnknownLength && message.HasBody(http.MethodGet, r.response.Status)
	}
	value = r.response.Header.Join(strings.ReplaceAll(name, "_", "-"))
	return value, value != ""
}

// upstreamVariable returns a variable $upstream_NAME. It has a value for each attempt.
func (r *requestReport) upstreamVariable(name string) (value string, set bool) {
	if len(r.attempts) == 0 || name == "cache_status" {
		return "", false
	}
	if header, is := strings.CutPrefix(name, "http_"); is {
		value = r.call.Trace.Header.Join(strings.ReplaceAll(header, "_", "-"))
		return value, value != ""
	}

	for n := range r.attempts {
		switch {
		case n == 0:
		case r.attempts[n-1].HeaderDuration != upstream.NotReached: // an error page has replaced its response
			value += " : "
		default:
			value += ", "
		}
		value += r.attemptVariable(&r.attempts[n], name)
	}
	return value, true
}

func (r *requestReport) attemptVariable(attempt *upstream.Attempt, name string) string {
	switch {
	case name == "addr":
		return attempt.Addr.String()
	case name == "status" && attempt.Status != 0:
		return strconv.Itoa(attempt.Status)
	case name == "connect_time":
		return formatSeconds(attempt.ConnectDuration)
	case name == "header_time":
		return formatSeconds(attempt.HeaderDuration)
	case name == "response_time":
		return formatSeconds(r.responseTime(attempt))
	case name == "response_length" && attempt.TotalDuration == upstream.NotReached &&
		(attempt.Length == message.UnknownLength || !message.HasBody(r.in.Method, attempt.Status)):
		return formatInt(r.outcome.BytesSent)
	case name == "response_length":
		return formatInt(attempt.Length)
	}
	return "-"
}

func formatInt(n int64) string { return strconv.FormatInt(n, 10) }

func formatSeconds(d time.Duration) string {
	if d == upstream.NotReached {
		return "-"
	}
	return strconv.FormatFloat(float64(d.Milliseconds())/1000, 'f', 3, 64)
}
