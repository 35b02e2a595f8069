package record

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/text/redact"
)

// Request is the outcome of a request that has ended.
type Request struct {
	StartTime                time.Time
	Duration                 time.Duration
	Source                   model.ObjectRef     // the Ingress or route; zero if no rule has matched
	Gateway                  model.ObjectName    // zero for requests on Ingress ports
	Status                   int                 // 0 if the client disconnected
	Cause                    model.ResponseCause // empty for an ordinary response of a backend
	BytesReceived, BytesSent int64               // body bytes only
	Backend                  netip.AddrPort      // the last backend tried; zero if there was none
	BackendID                observed.BackendID  // the port of a Service; zero if no backend was chosen
	Retries                  int                 // attempts after the first
}

// AccessLogger writes a line for each request.
type AccessLogger struct {
	Format route.LogFormat // empty disables the log
	Writer io.Writer       // receives whole lines, from several goroutines at once
}

// logLine is one access log entry. docs/reference/ingress/monitoring.md describes the fields.
type logLine struct {
	Time      time.Time `json:"time"` // when the request arrived
	Client    string    `json:"client"`
	User      string    `json:"user,omitempty"`
	Method    string    `json:"method"`
	Host      string    `json:"host"`
	URI       string    `json:"uri"`
	Protocol  string    `json:"protocol"`
	Status    int       `json:"status"`
	Received  int64     `json:"received"`
	Sent      int64     `json:"sent"`
	Duration  float64   `json:"duration"`
	Referer   string    `json:"referer,omitempty"`
	UserAgent string    `json:"userAgent,omitempty"`
	RequestID string    `json:"requestID"`
	Ingress   string    `json:"ingress,omitempty"`
	Gateway   string    `json:"gateway,omitempty"`
	RouteKind string    `json:"routeKind,omitempty"`
	Route     string    `json:"route,omitempty"`
	Backend   string    `json:"backend,omitempty"`
	Cause     string    `json:"cause,omitempty"`
}

// Write logs a finished request.
func (l AccessLogger) Write(in *message.Request, client, requestID string, r *Request) {
	user, _, _ := in.Header.BasicAuth()
	line := logLine{
		Time:      r.StartTime,
		Client:    client,
		User:      hideTokenAsUser(user),
		Method:    in.Method,
		Host:      in.Host,
		URI:       hideCredentials(in.Target),
		Protocol:  in.Protocol,
		Status:    r.Status,
		Received:  r.BytesReceived,
		Sent:      r.BytesSent,
		Duration:  r.Duration.Seconds(),
		Referer:   hideCredentials(in.Header.Get("Referer")),
		UserAgent: in.Header.Get("User-Agent"),
		RequestID: requestID,
		Cause:     string(r.Cause),
	}
	if r.Gateway.Name != "" {
		line.Gateway = r.Gateway.String()
	}

	if r.Source.Kind == KindIngress {
		line.Ingress = r.Source.ObjectName.String()
	} else if r.Source.Name != "" {
		line.RouteKind = r.Source.Kind
		line.Route = r.Source.ObjectName.String()
	}

	if r.Backend.IsValid() {
		line.Backend = r.Backend.String()
	}

	format := line.formatJSON
	if l.Format == route.LogCombined {
		format = line.formatCombined
	}
	_, _ = l.Writer.Write(format()) // a full disk must not stop requests
}

// maxSearchedBytes limits the CPU time that a client can cause with a field that is searched for credentials.
const maxSearchedBytes = 1024

// hideCredentials masks the credentials in a URL. It masks the end of a long URL without searching it.
func hideCredentials(url string) string {
	if !strings.ContainsAny(url, "?#@") {
		return url
	}
	if len(url) <= maxSearchedBytes {
		return redact.URL(url)
	}

	// Cut between parameters or path segments, because half of a token may not look like one.
	head := url[:maxSearchedBytes]
	end := strings.LastIndexAny(head, "?#&")
	if end < 0 {
		end = strings.LastIndexByte(head, '/')
	}
	return strings.TrimSuffix(redact.URL(head[:end+1]), redact.Mask) + redact.Mask
}

// hideTokenAsUser masks a user name that looks like a token, as git and some API clients send it.
func hideTokenAsUser(user string) string {
	switch {
	case user == "":
		return ""
	case len(user) > maxSearchedBytes:
		return redact.Mask
	}
	return redact.Value("user", user)
}

func (l logLine) formatJSON() []byte {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false) // so that & in a query stays readable
	if err := encoder.Encode(l); err != nil {
		panic(err) // all fields are text and finite numbers
	}
	return b.Bytes()
}

// formatCombined formats the entry in the "combined" log format of Apache and nginx.
func (l logLine) formatCombined() []byte {
	return fmt.Appendf(nil, "%s - %s [%s] \"%s %s %s\" %d %d \"%s\" \"%s\"\n",
		l.Client, escapeField(l.User), l.Time.Format("02/Jan/2006:15:04:05 -0700"),
		escapeField(l.Method), escapeField(l.URI), l.Protocol,
		l.Status, l.Sent, escapeField(l.Referer), escapeField(l.UserAgent))
}

// escapeField escapes the characters that could end a log field or line, as nginx does. An empty value becomes "-".
func escapeField(s string) string {
	if s == "" {
		return "-"
	}
	return string(appendEscaped(nil, s, model.EscapeHex))
}
