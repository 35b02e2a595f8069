package liveprobe

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// HTTPResponse holds the details of an HTTP response other than its status. A Prober may leave any field empty.
type HTTPResponse struct {
	Location    string       `json:"Location"`    // redirect target
	Cookies     []string     `json:"Cookies"`     // the values of Set-Cookie
	Certificate *Certificate `json:"Certificate"` // nil if none was seen
	// ServerProtocol is the protocol that the server was found to speak, or "" if it was not detected. If the request went
	// through a proxy, it describes the proxy's backend.
	ServerProtocol explain.AppProtocol `json:"Expects"`
	// RejectsHost is true if the error page complains about the Host header.
	RejectsHost bool `json:"RejectsHost"`
}

// Certificate describes a server certificate, as seen by a client that trusts its issuer.
type Certificate struct {
	Names                 []string  `json:"Names"`
	CoversHost            bool      `json:"Covers"`       // valid for the URL's host
	MatchesOnlyCommonName bool      `json:"ByCommonName"` // the host matches only the common name
	NotBefore             time.Time `json:"NotBefore"`
	NotAfter              time.Time `json:"NotAfter"`
	SeenAt                time.Time `json:"Seen"` // when it was received, by the client's clock
}

// Limits on how much of a response the probe reads and passes on.
const (
	maxHeaderBytes = 64 << 10
	maxBodyBytes   = 2 << 10
	maxCookies     = 16
	maxCookieBytes = 4 << 10 // as in browsers
)

// sendHTTPRequest sends the request for s.URL to an address, and parses the status line and headers of the response.
func (p LocalProber) sendHTTPRequest(
	ctx context.Context, s Steps, to netip.AddrPort,
) (status int, o Observation, resp HTTPResponse) {
	ctx, cancel := context.WithTimeout(ctx, HTTPTimeout)
	defer cancel()

	conn, err := p.dialWithTimeout(ctx, "tcp", to)
	if err != nil {
		return 0, classifyDialError(err), resp
	}

	if s.UsesTLS() {
		tlsConn := s.newTLSClient(conn)
		conn = tlsConn
		err = tlsConn.Handshake()
		if err == nil {
			resp.Certificate = describeCertificate(tlsConn.ConnectionState().PeerCertificates[0], s.URL.Hostname())
		} else {
			// A failed handshake may show that the server speaks another protocol. Record only protocols other than TLS.
			resp.ServerProtocol = protocolFromHandshake(err)
			if resp.ServerProtocol == explain.TLS {
				resp.ServerProtocol = ""
			}
		}
	}

	// From here on, each step is skipped once err is set.
	if err == nil {
		_, err = io.WriteString(conn, s.HTTPRequest())
	}

	var line string
	reader := bufio.NewReader(io.LimitReader(conn, maxHeaderBytes))
	if err == nil {
		line, err = reader.ReadString('\n')
	}

	// Skip 1xx responses and their headers.
	for err == nil && interimStatusLine.MatchString(line) {
		for err == nil && strings.TrimSpace(line) != "" {
			line, err = reader.ReadString('\n')
		}
		line, err = reader.ReadString('\n')
	}

	// The connection failed before any response, and not because of the timeout.
	if line == "" && ctx.Err() == nil {
		return 0, classifyEarlyClose(err), resp
	}
	status, o = ParseStatus(line)
	if status == 0 {
		return 0, o, resp
	}

	for err == nil && strings.TrimSpace(line) != "" {
		line, err = reader.ReadString('\n')
		resp.ParseHeader(line)
	}

	// The body of these errors may say that the server rejects the host or expects TLS.
	if slices.Contains([]int{http.StatusBadRequest, http.StatusForbidden, http.StatusMisdirectedRequest}, status) {
		_ = conn.SetReadDeadline(time.Now().Add(time.Second)) // if this fails, the request's timeout still applies
		body, _ := io.ReadAll(io.LimitReader(reader, maxBodyBytes))
		resp.ParseErrorBody(string(body))
	}
	return status, o, resp
}

// newTLSClient wraps c in a TLS client that accepts any certificate. The request contains no secrets, and most Services
// use private CAs.
func (s Steps) newTLSClient(c net.Conn) *tls.Conn {
	return tls.Client(c, &tls.Config{ServerName: s.URL.Hostname(), InsecureSkipVerify: true})
}

// classifyEarlyClose describes a connection that the server closed before it responded.
func classifyEarlyClose(err error) Observation {
	text := err.Error()
	switch {
	case strings.Contains(text, "certificate required"), strings.Contains(text, "tls: bad certificate"):
		return Observation{Outcome: Unknown, Detail: "the server demands a client certificate, and the probe has none"}
	case errors.Is(err, io.EOF), strings.Contains(text, "reset"), strings.Contains(text, "broken pipe"):
		return Observation{Outcome: NoAnswer, Detail: "the server closes the connection"}
	default:
		return Observation{Outcome: NoAnswer, Detail: text}
	}
}

// describeCertificate extracts the names and validity of leaf, and checks it against host.
func describeCertificate(leaf *x509.Certificate, host string) *Certificate {
	c := &Certificate{
		CoversHost: leaf.VerifyHostname(host) == nil,
		NotBefore:  leaf.NotBefore,
		NotAfter:   leaf.NotAfter,
		SeenAt:     time.Now(),
		Names:      slices.Concat(leaf.DNSNames, model.Strings(leaf.IPAddresses)),
	}
	if name := leaf.Subject.CommonName; len(c.Names) == 0 && name != "" {
		c.Names = []string{name}
		c.MatchesOnlyCommonName = (&model.Certificate{Names: c.Names}).Covers(strings.ToLower(host))
	}

	for i, name := range c.Names {
		c.Names[i] = StripControlChars(name)
	}
	return c
}

var statusLine = regexp.MustCompile(`^HTTP/1\.[01] ([1-9]\d\d)\b`)

// interimStatusLine matches 1xx responses that precede the final one, such as 103 Early Hints. It excludes 101, which
// switches protocols.
var interimStatusLine = regexp.MustCompile(`^HTTP/1\.[01] 1(0[02-9]|[1-9]\d)\b`)

// ParseStatus parses the status line of an HTTP response. The status is 0 if the line is empty or invalid.
func ParseStatus(line string) (int, Observation) {
	if m := statusLine.FindStringSubmatch(line); m != nil {
		status, _ := strconv.Atoi(m[1])
		return status, Observation{Outcome: Answered, Detail: "status " + m[1]}
	}
	if line != "" {
		return 0, Observation{Outcome: NoAnswer, Detail: "the server sent something that is not HTTP/1"}
	}
	return 0, Observation{Outcome: NoAnswer}
}

// ParseHeader parses one response header line, and records Location and Set-Cookie.
func (r *HTTPResponse) ParseHeader(line string) {
	name, value, _ := strings.Cut(StripControlChars(line), ":")
	switch strings.ToLower(name) {
	case "location":
		r.Location = strings.TrimSpace(value)
	case "set-cookie":
		if len(value) <= maxCookieBytes && len(r.Cookies) < maxCookies {
			r.Cookies = append(r.Cookies, strings.TrimSpace(value))
		}
	}
}

// wantsTLSPattern matches the error pages that nginx, Go, Apache and Tomcat send for plain HTTP on a TLS port.
var wantsTLSPattern = regexp.MustCompile(
	`(?i)sent to HTTPS port|HTTP request to an HTTPS server|plain HTTP to an SSL|` +
		`requires TLS`)

// wrongHostPattern matches the error pages of applications with a host allowlist, such as Django, Rails, Vite and
// Nextcloud.
var wrongHostPattern = regexp.MustCompile(`(?i)(invalid|blocked|disallowed|untrusted|unknown|unauthorized) ?(http_)?` +
	`(host|domain)|host(name)?\b[^<]{0,120}\bnot (allowed|trusted|permitted)|allowed_?hosts|host validation failed`)

// ParseErrorBody searches the body of a 400, 403 or 421 response for a rejected host or a demand for TLS.
func (r *HTTPResponse) ParseErrorBody(body string) {
	r.RejectsHost = r.RejectsHost || wrongHostPattern.MatchString(body)
	if wantsTLSPattern.MatchString(body) {
		r.ServerProtocol = explain.TLS
	}
}

// StripControlChars collapses each run of spaces and unprintable characters into one space and trims the ends, so that
// text from a server is safe to print.
func StripControlChars(s string) string {
	return strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }), " ")
}

// detectProtocol finds out which protocol the server speaks, if the request may have failed because of a mismatch, and
// sets observed.ServerProtocol. It first starts a TLS handshake, because a server without TLS replies with an error in
// its own protocol. Then it tries HTTP/2 without TLS.
func (p LocalProber) detectProtocol(ctx context.Context, s Steps, observed *Observations) {
	to := netip.AddrPortFrom(observed.Addr, s.Port)
	unanswered := observed.HTTP.Outcome == NoAnswer
	hasProxyBackend := s.ProxyBackend.IsValid()
	switch {
	case observed.ServerProtocol != "" || s.ViaHTTPProxy:
		return
	case hasProxyBackend && slices.Contains([]int{400, 502, 503}, observed.HTTPStatus):
		// The proxy may speak the wrong protocol to its backend, so test the backend, if possible from its own pod.
		to = s.ProxyBackend
		if p.DialInPod != nil && s.ProxyBackendPod != "" {
			p.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				return p.DialInPod(ctx, s.ProxyBackendPod, network, address)
			}
		} else if !slices.Contains(s.Backends, to) { // a client outside the cluster must not dial pod IPs
			return
		}
	// Otherwise suspect a mismatch only if a direct request without TLS got no answer or status 400.
	case hasProxyBackend || (!unanswered && observed.HTTPStatus != http.StatusBadRequest) || s.UsesTLS():
		return
	}

	p.Notify("will begin a TLS handshake with " + to.String() + ", to learn its protocol")
	ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()

	if c, err := p.dialWithTimeout(ctx, "tcp", to); err == nil {
		observed.ServerProtocol = protocolFromHandshake(s.newTLSClient(c).Handshake())
	}

	if observed.ServerProtocol == "" && ctx.Err() == nil {
		p.Notify("will begin HTTP/2 with " + to.String() + ", to learn its protocol")
		if c, err := p.dialWithTimeout(ctx, "tcp", to); err == nil && speaksH2C(c) {
			observed.ServerProtocol = explain.H2C
		}
	}
}

// http2SettingsFrameType is the frame type of HTTP/2 SETTINGS, which both peers send first.
const http2SettingsFrameType = 4

// speaksH2C sends the HTTP/2 preface with empty settings, and reports whether the server replies with a SETTINGS frame.
func speaksH2C(c net.Conn) bool {
	// An HTTP/2 frame header: 3 bytes of length, then the type.
	var head [9]byte
	_, err := io.WriteString(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00")
	if err == nil {
		_, err = io.ReadFull(c, head[:])
	}
	return err == nil && head[0] == 0 && head[3] == http2SettingsFrameType
}

// protocolFromHandshake infers the server's protocol from the result of a TLS handshake. It returns "" if the result is
// inconclusive.
func protocolFromHandshake(err error) explain.AppProtocol {
	var recordErr tls.RecordHeaderError
	var alert *net.OpError
	notTLS := errors.As(err, &recordErr)
	header := recordErr.RecordHeader
	switch {
	// A TLS alert also proves that the server speaks TLS.
	case err == nil, errors.As(err, &alert) && alert.Op == "remote error":
		return explain.TLS
	case notTLS && (string(header[:]) == "HTTP/" || header[0] == '<'): // Python's server omits the status line
		return explain.PlainHTTP
	case notTLS && header[0] == 0 && header[3] == http2SettingsFrameType:
		return explain.H2C
	}
	return ""
}
