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

// lookupLogVariable returns the value of an access log variable, and whether it is set. As in nginx, most variables
// count as unset when they are empty.
func (r *requestReport) lookupLogVariable(name string) (value string, set bool) {
	// These variables count as set even when they are empty.
	switch name {
	case "proxy_alternative_upstream_name":
		return r.canaryUpstreamName(), true
	case "is_args":
		return r.variableValue(name), true
	case "remote_port":
		if r.clientIP == r.in.Conn.PeerString { // the port is unknown if the address came from a header
			value = strconv.Itoa(int(r.in.Conn.PeerPort))
		}
		return value, true
	case "https":
		if r.in.Conn.TLS {
			value = "on"
		}
		return value, true
	case "namespace", "ingress_name", "service_name", "service_port", "location_path":
		// Leave $service_name and $service_port empty if the rule has no backends.
		if r.matchedRule() && (len(r.rule.Backends) > 0 || !strings.HasPrefix(name, "service")) {
			value = r.variableValue(name)
		}
		return value, true
	}

	if header, ok := strings.CutPrefix(name, "sent_http_"); ok {
		return r.sentHeaderVariable(header)
	}
	if suffix, ok := strings.CutPrefix(name, "upstream_"); ok {
		return r.upstreamVariable(suffix)
	}

	value = r.plainLogVariable(name)
	return value, value != ""
}

// plainLogVariable returns the value of a log variable that lookupLogVariable does not treat specially.
func (r *requestReport) plainLogVariable(name string) string {
	in := r.in
	end := r.startTime.Add(r.outcome.Duration)
	switch name {
	case model.UnknownVariable:
		return ""
	case "request":
		return in.Method + " " + in.Target + " " + in.Protocol
	case "request_uri": // as the client sent it, not normalized
		return in.Path + in.Query
	case "server_name":
		return r.serverName()
	case "scheme": // the connection's scheme, ignoring X-Forwarded-Proto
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
		name, _ := os.Hostname() // on error, the variable stays unset
		return name
	case "pid":
		return strconv.Itoa(os.Getpid())
	case "proxy_upstream_name", "proxy_host":
		return r.upstreamName()
	}

	if r.rule == nil { // some variables need a rule
		r.rule = &table.Rule{Policy: emptyPolicy}
	}
	return r.variableValue(name)
}

// sentHeaderVariable returns $sent_http_NAME, a header of the response that was sent to the client.
func (r *requestReport) sentHeaderVariable(name string) (value string, set bool) {
	if r.closeWithoutResponse {
		return "", false
	}

	if name == "content_length" {
		length := r.response.Body.Length
		set = length != message.UnknownLength && message.HasBody(http.MethodGet, r.response.Status)
		return formatInt(length), set
	}

	value = r.response.Header.Join(strings.ReplaceAll(name, "_", "-"))
	return value, value != ""
}

// upstreamVariable returns $upstream_NAME. Except for response headers, it lists one value for each attempt.
func (r *requestReport) upstreamVariable(name string) (value string, set bool) {
	if len(r.attempts) == 0 || name == "cache_status" {
		return "", false
	}
	if header, ok := strings.CutPrefix(name, "http_"); ok {
		value = r.call.Trace.Header.Join(strings.ReplaceAll(header, "_", "-"))
		return value, value != ""
	}

	value = r.attemptVariable(&r.attempts[0], name)
	for i := 1; i < len(r.attempts); i++ {
		separator := ", "
		if r.attempts[i-1].HeaderDuration != upstream.NotReached {
			separator = " : " // nginx's separator before the request for an error page
		}
		value += separator + r.attemptVariable(&r.attempts[i], name)
	}
	return value, true
}

// attemptVariable returns the value of $upstream_NAME for one attempt, or "-" if it has none.
func (r *requestReport) attemptVariable(attempt *upstream.Attempt, name string) string {
	switch name {
	case "addr":
		return attempt.Addr.String()
	case "status":
		if attempt.Status != 0 {
			return strconv.Itoa(attempt.Status)
		}
	case "connect_time":
		return formatSeconds(attempt.ConnectDuration)
	case "header_time":
		return formatSeconds(attempt.HeaderDuration)
	case "response_time":
		return formatSeconds(r.responseTime(attempt))
	case "response_length":
		// If the final response has no Content-Length or no body, report the bytes that were sent to the client.
		isFinalAttempt := attempt.TotalDuration == upstream.NotReached
		if isFinalAttempt && (attempt.BodyLength == message.UnknownLength || !message.HasBody(r.in.Method, attempt.Status)) {
			return formatInt(r.outcome.BytesSent)
		}
		return formatInt(attempt.BodyLength)
	}
	return "-"
}

func formatInt(n int64) string { return strconv.FormatInt(n, 10) }

// formatSeconds formats d in seconds with three decimals, or as "-" if d is upstream.NotReached.
func formatSeconds(d time.Duration) string {
	if d == upstream.NotReached {
		return "-"
	}
	return strconv.FormatFloat(float64(d.Milliseconds())/1000, 'f', 3, 64)
}
