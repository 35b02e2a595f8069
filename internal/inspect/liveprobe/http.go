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

// HTTPResponse is what a request shows beside its status. A prober may leave out any part.
type HTTPResponse struct {
	Location    string       `json:"Location"`    // of a redirect
	Cookies     []string     `json:"Cookies"`     // the values of Set-Cookie
	Certificate *Certificate `json:"Certificate"` // nil: none was seen
	// Expects is the protocol of the program at the address or, behind a proxy, of Steps.Behind. It is empty if the
	// probe had no reason to ask, or got no answer.
	Expects explain.AppProtocol `json:"Expects"`
	// RejectsHost says that the text of an error blames the header Host.
	RejectsHost bool `json:"RejectsHost"`
}

// Certificate is that of a server, as a client judges it that trusts its issuer.
type Certificate struct {
	Names        []string  `json:"Names"`
	Covers       bool      `json:"Covers"`       // the host of the URL
	ByCommonName bool      `json:"ByCommonName"` // it covers the host only so
	NotBefore    time.Time `json:"NotBefore"`
	NotAfter     time.Time `json:"NotAfter"`
	Seen         time.Time `json:"Seen"` // by the client's clock
}

// The limits of what the probe reads and passes on.
const (
	maxHeaderBytes = 64 << 10
	maxBodyBytes   = 2 << 10
	maxCookies     = 16
	maxCookieBytes = 4 << 10 // as in browsers
)

// sendHTTPRequest sends the HTTP request, and reads the head of the answer.
func (d LocalProber) sendHTTPRequest(
	ctx context.Context, s Steps, to netip.AddrPort,
) (status int, o Observation, resp HTTPResponse) {
	ctx, cancel := context.WithTimeout(ctx, HTTPTimeout)
	defer cancel()

	conn, err := d.dialWithTimeout(ctx, "tcp", to)
	if err != nil {
		return 0, classifyDialError(err), resp
	}

	if s.UsesTLS() {
		tlsConn := s.newTLSClient(conn)
		conn, err = tlsConn, tlsConn.Handshake()
		if err == nil {
			resp.Certificate = describeCertificate(tlsConn.ConnectionState().PeerCertificates[0], s.URL.Hostname())
		} else {
			resp.Expects = protocolFromHandshake(err)
			if resp.Expects == explain.TLS {
				resp.Expects = ""
			}
		}
	}

	if err == nil {
		_, err = io.WriteString(conn, s.HTTPRequest())
	}

	var line string
	reader := bufio.NewReader(io.LimitReader(conn, maxHeaderBytes))
	if err == nil {
		line, err = reader.ReadString('\n')
	}

	for err == nil && interimStatusLine.MatchString(line) {
		for err == nil && strings.TrimSpace(line) != "" {
			line, err = reader.ReadString('\n')
		}
		line, err = reader.ReadString('\n')
	}

	if line == "" && ctx.Err() == nil {
		return 0, classifyEarlyClose(err), resp
	}
	if status, o = ParseStatus(line); status == 0 {
		return 0, o, resp
	}

	for err == nil && strings.TrimSpace(line) != "" {
		line, err = reader.ReadString('\n')
		resp.ParseHeader(line)
	}

	if slices.Contains([]int{http.StatusBadRequest, http.StatusForbidden, http.StatusMisdirectedRequest}, status) {
		_ = conn.SetReadDeadline(time.Now().Add(time.Second)) // without it, the request's own limit applies
		body, _ := io.ReadAll(io.LimitReader(reader, maxBodyBytes))
		resp.ParseErrorBody(string(body))
	}
	return status, o, resp
}

// newTLSClient accepts any certificate: the request has no secret, and those of most Services are from private authorities.
func (s Steps) newTLSClient(c net.Conn) *tls.Conn {
	return tls.Client(c, &tls.Config{ServerName: s.URL.Hostname(), InsecureSkipVerify: true})
}

// classifyEarlyClose describes a connection that the server has ended before its answer.
func classifyEarlyClose(err error) Observation {
	switch text := err.Error(); {
	case strings.Contains(text, "certificate required"), strings.Contains(text, "tls: bad certificate"):
		return Observation{Outcome: Unknown, Detail: "the server demands a client certificate, and the probe has none"}
	case errors.Is(err, io.EOF), strings.Contains(text, "reset"), strings.Contains(text, "broken pipe"):
		return Observation{Outcome: NoAnswer, Detail: "the server closes the connection"}
	default:
		return Observation{Outcome: NoAnswer, Detail: text}
	}
}

func describeCertificate(leaf *x509.Certificate, host string) *Certificate {
	c := &Certificate{
		Covers:    leaf.VerifyHostname(host) == nil,
		NotBefore: leaf.NotBefore,
		NotAfter:  leaf.NotAfter,
		Seen:      time.Now(),
		Names:     slices.Concat(leaf.DNSNames, model.Strings(leaf.IPAddresses)),
	}
	if name := leaf.Subject.CommonName; len(c.Names) == 0 && name != "" {
		c.Names = []string{name}
		c.ByCommonName = (&model.Certificate{Names: c.Names}).Covers(strings.ToLower(host))
	}

	for i, name := range c.Names {
		c.Names[i] = StripControlChars(name)
	}
	return c
}

var statusLine = regexp.MustCompile(`^HTTP/1\.[01] ([1-9]\d\d)\b`)

// interimStatusLine matches the answers that come before the real one, such as 103 Early Hints. 101 ends HTTP instead.
var interimStatusLine = regexp.MustCompile(`^HTTP/1\.[01] 1(0[02-9]|[1-9]\d)\b`)

// ParseStatus reads the first line of the answer to an HTTP request.
func ParseStatus(line string) (int, Observation) {
	if m := statusLine.FindStringSubmatch(line); m != nil {
		status, _ := strconv.Atoi(m[1])
		return status, Observation{Outcome: Answered, Detail: "status " + m[1]}
	} else if line != "" {
		return 0, Observation{Outcome: NoAnswer, Detail: "the server sent something that is not HTTP/1"}
	}
	return 0, Observation{Outcome: NoAnswer}
}

// ParseHeader reads one line of the head of an answer.
func (r *HTTPResponse) ParseHeader(line string) {
	switch name, value, _ := strings.Cut(StripControlChars(line), ":"); strings.ToLower(name) {
	case "location":
		r.Location = strings.TrimSpace(value)
	case "set-cookie":
		if len(value) <= maxCookieBytes && len(r.Cookies) < maxCookies {
			r.Cookies = append(r.Cookies, strings.TrimSpace(value))
		}
	}
}

// wantsTLSPattern matches what nginx, Go, Apache and Tomcat answer to plain HTTP at a port for TLS.
var wantsTLSPattern = regexp.MustCompile(`(?i)sent to HTTPS port|HTTP request to an HTTPS server|plain HTTP to an SSL|` +
	`requires TLS`)

// wrongHostPattern matches what programs with a list of allowed hosts answer, such as Django, Rails, Vite and Nextcloud.
var wrongHostPattern = regexp.MustCompile(`(?i)(invalid|blocked|disallowed|untrusted|unknown|unauthorized) ?(http_)?` +
	`(host|domain)|host(name)?\b[^<]{0,120}\bnot (allowed|trusted|permitted)|allowed_?hosts|host validation failed`)

// ParseErrorBody reads the body of an answer with status 400, 403 or 421.
func (r *HTTPResponse) ParseErrorBody(body string) {
	r.RejectsHost = r.RejectsHost || wrongHostPattern.MatchString(body)
	if wantsTLSPattern.MatchString(body) {
		r.Expects = explain.TLS
	}
}

// StripControlChars removes control characters, because a server has chosen some of the text.
func StripControlChars(s string) string {
	return strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }), " ")
}

// detectProtocol begins a TLS handshake with the program whose protocol may be the reason why a request has failed.
// Programs that do not speak TLS answer that with an error in their own protocol.
func (d LocalProber) detectProtocol(ctx context.Context, s Steps, observed *Observations) {
	to := netip.AddrPortFrom(observed.Addr, s.Port)
	unanswered := observed.HTTP.Outcome == NoAnswer
	switch behind := s.Behind.IsValid(); {
	case observed.Expects != "" || s.ViaProxy:
		return
	case behind && slices.Contains([]int{400, 502, 503}, observed.Status):
		to = s.Behind
		if d.DialInPod != nil && s.BehindPod != "" {
			d.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				return d.DialInPod(ctx, s.BehindPod, network, address)
			}
		} else if !slices.Contains(s.Backends, to) { // the client is outside the cluster
			return
		}
	case behind || (!unanswered && observed.Status != http.StatusBadRequest) || s.UsesTLS():
		return
	}

	d.Notify("will begin a TLS handshake with " + to.String() + ", to learn its protocol")
	ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()

	if c, err := d.dialWithTimeout(ctx, "tcp", to); err == nil {
		observed.Expects = protocolFromHandshake(s.newTLSClient(c).Handshake())
	}

	if observed.Expects == "" && ctx.Err() == nil {
		d.Notify("will begin HTTP/2 with " + to.String() + ", to learn its protocol")
		if c, err := d.dialWithTimeout(ctx, "tcp", to); err == nil && speaksH2C(c) {
			observed.Expects = explain.H2C
		}
	}
}

// settingsFrame is the type of the frame with which both ends of HTTP/2 begin.
const settingsFrame = 4

// speaksH2C sends the preface of HTTP/2 with empty settings, and reports whether the server sends its own.
func speaksH2C(c net.Conn) bool {
	var head [9]byte
	_, err := io.WriteString(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00")
	if err == nil {
		_, err = io.ReadFull(c, head[:])
	}
	return err == nil && head[0] == 0 && head[3] == settingsFrame
}

// protocolFromHandshake returns the protocol that the outcome of a TLS handshake shows; empty if it shows none.
func protocolFromHandshake(err error) explain.AppProtocol {
	var recordErr tls.RecordHeaderError
	var alert *net.OpError
	switch notTLS := errors.As(err, &recordErr); {
	case err == nil, errors.As(err, &alert) && alert.Op == "remote error":
		return explain.TLS
	case notTLS && (string(recordErr.RecordHeader[:]) == "HTTP/" || recordErr.RecordHeader[0] == '<'): // Python sends only a page
		return explain.PlainHTTP
	case notTLS && recordErr.RecordHeader[0] == 0 && recordErr.RecordHeader[3] == settingsFrame:
		return explain.H2C
	}
	return ""
}
