package http1

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpguts"

	"minato/internal/proxy/message"
)

var (
	errUnsupportedVersion = errors.New("the version of HTTP is not supported")
	errUnknownExpectation = errors.New("the expectation is unknown")
	errBadRequestLine     = fmt.Errorf("%w: its request line", errMalformed)
	errBadHost            = fmt.Errorf("%w: its host", errMalformed)
)

// statusForError returns the HTTP status for an error from readRequest, or 0 if the connection itself has failed.
func statusForError(err error) int {
	switch {
	case errors.Is(err, errHeaderTooLarge):
		return http.StatusRequestHeaderFieldsTooLarge
	case errors.Is(err, errUnsupportedVersion):
		return http.StatusHTTPVersionNotSupported
	case errors.Is(err, errUnknownExpectation):
		return http.StatusExpectationFailed
	case errors.Is(err, errMalformed), errors.Is(err, message.ErrAmbiguousFraming):
		return http.StatusBadRequest
	}
	return 0
}

// rejectReasonForError returns the reason under which a request parsing error is counted in the metrics.
func rejectReasonForError(err error) message.RejectReason {
	switch err {
	case errBadRequestLine:
		return message.BadRequestLine
	case errBadHost:
		return message.BadHost
	case errMalformed:
		return message.BadHeader
	case message.ErrAmbiguousFraming:
		return message.BadLength
	}
	return message.RejectReasonForStatus(statusForError(err))
}

// readRequest reads the request line and header of the next request, and prepares its body for reading.
func (x *exchange) readRequest() error {
	x.head.reset(message.MaxRequestHeaderBytes)
	x.request = message.Request{Header: x.request.Header.Reset(), Conn: x.conn.info}
	r := &x.request

	err := x.readRequestLine()
	if err == errMalformed {
		return errBadRequestLine
	}
	if err != nil {
		return err
	}

	if err := x.readFields(); err != nil {
		return err
	}

	expect, expects := r.Header.Lookup("Expect")
	if expects && !strings.EqualFold(expect, "100-continue") {
		return errUnknownExpectation
	}

	x.closeAfterResponse = !isKeepAlive(r.Protocol, r.Header)
	x.expectsContinue = expects && r.Protocol == http11 && r.Body.Length != 0
	x.body.reset(x.in, r.Body.Length, r.Body.Length == message.UnknownLength)
	if r.Body.Length != 0 {
		r.Body.Stream = (*requestBody)(x)
	}
	if r.Protocol == http11 {
		r.Upgrade = r.Header.Upgrade()
	}
	return nil
}

// readRequestLine reads a line such as "GET /path HTTP/1.1" into x.request.
func (x *exchange) readRequestLine() (err error) {
	line := ""
	for line == "" { // empty lines may come before a request (RFC 9112, section 2.2)
		// Fail early: another protocol, such as TLS, may never send a line ending.
		first, _ := x.in.Peek(1)
		if len(first) > 0 && !canStartRequest(first[0]) {
			return errMalformed
		}
		if line, _, err = x.head.readLine(x.in); err != nil {
			return err
		}
	}

	r := &x.request
	r.Method, line, _ = strings.Cut(line, " ")
	r.Target, r.Protocol, _ = strings.Cut(line, " ")
	switch p := r.Protocol; {
	case !isToken(r.Method) || !isVisibleText(r.Target):
		return errMalformed
	case p == http11, p == http10:
		return parseTarget(r)
	case len(p) == len(http11) && strings.HasPrefix(p, "HTTP/") && '2' <= p[5] && p[5] <= '9': // such as "HTTP/2.0"
		return errUnsupportedVersion
	}
	return errMalformed
}

// canStartRequest reports whether c can be the first byte of a method, or of an empty line before it.
func canStartRequest(c byte) bool {
	return tokenBytes[c] || c == '\r' || c == '\n'
}

// parseTarget parses a request target in authority, origin or absolute form (RFC 9112, section 3.2).
func parseTarget(r *message.Request) error {
	// Authority form: "CONNECT example.com:443".
	if r.Method == http.MethodConnect && !strings.HasPrefix(r.Target, "/") {
		r.Host = r.Target
		return checkURL("http://"+r.Host, r.Host)
	}

	// Origin form: "/path?query".
	r.SetTarget(r.Target)
	if strings.HasPrefix(r.Path, "/") {
		return checkEscapes(r.Path)
	}

	// Absolute form: "http://example.com/path?query". SetTarget has already split off the query.
	scheme, rest, _ := strings.Cut(r.Path, "://")
	r.Host = rest
	r.Path = "/"
	if slash := strings.IndexByte(rest, '/'); slash >= 0 {
		r.Host, r.Path = rest[:slash], rest[slash:]
	}

	if !strings.EqualFold(scheme, "http") && !strings.EqualFold(scheme, "https") {
		return errMalformed
	}
	if strings.ContainsAny(r.Host, "_~!$&'()*+,;=") { // nginx accepts these characters only in the Host header
		return errMalformed
	}
	return checkURL(r.Target, r.Host)
}

// checkURL returns errMalformed unless address is a valid URL with a host and without user info. It also rejects
// percent-escapes in the host, because other parsers decode them.
func checkURL(address, host string) error {
	if host == "" || strings.Contains(host, "%") {
		return errMalformed
	}
	if u, err := url.ParseRequestURI(address); err != nil || u.User != nil {
		return errMalformed
	}
	return nil
}

// checkEscapes returns errMalformed unless every "%" in path is followed by two hex digits.
func checkEscapes(path string) error {
	for {
		_, rest, escaped := strings.Cut(path, "%")
		if !escaped {
			return nil
		}
		if _, ok := message.ParseNumber(rest[:min(2, len(rest))], 16); !ok || len(rest) < 2 {
			return errMalformed
		}
		path = rest
	}
}

// readFields reads the request's header fields, and sets the host and the body length from them.
func (x *exchange) readFields() error {
	r := &x.request
	hosts, framings := 0, 0
	for {
		line, _, err := x.head.readLine(x.in)
		if err != nil {
			return err
		}
		if line == "" {
			break
		}

		f, ok := parseField(line)
		switch {
		case !ok:
			return errMalformed
		case len(r.Header) == message.MaxHeaderFields:
			return errHeaderTooLarge
		case f.Is("Host"):
			// If the request line contains a host, it overrides this header. The filters then validate only that host, so
			// validate the header here.
			hosts++
			if f.Value == "" || (r.Host != "" && !message.ValidHost(f.Value)) {
				return errBadHost
			}
			if r.Host == "" {
				r.Host = f.Value
			}
			continue // Host is not stored in r.Header
		case f.Is("Content-Length"):
			r.Body.Length, ok = message.ParseNumber(f.Value, 10)
			framings++
		case f.Is("Transfer-Encoding"):
			r.Body.Length = message.UnknownLength
			ok = r.Protocol == http11 && message.Field{Name: f.Value}.Is("chunked")
			framings++
		}

		// At most one header may define the body's length, and its value must be valid.
		if !ok || framings > 1 {
			return message.ErrAmbiguousFraming
		}
		r.Header.Add(f.Name, trimWhitespace(f.Value))
	}

	wrongHostCount := hosts > 1 || (hosts == 0 && r.Protocol == http11)
	if wrongHostCount || !httpguts.ValidHostHeader(r.Host) {
		return errBadHost
	}
	if r.Body.Length == message.UnknownLength && declaresFramingTrailer(r.Header) {
		return message.ErrAmbiguousFraming
	}
	return nil
}

// requestBody exposes an exchange as the message.Stream of its request body. Another goroutine may read it while the
// response is being sent.
type requestBody exchange

// Read reads the request body. The first call sends "100 Continue" if the client expects it. Once the body has ended,
// the connection is free for the read that detects a disconnect.
func (b *requestBody) Read(p []byte) (int, error) {
	x := (*exchange)(b)
	if x.bodyState.CompareAndSwap(bodyUnread, bodyReading) {
		x.sendContinue()
	}

	n, err := x.body.Read(p)
	if err == io.EOF && x.bodyState.CompareAndSwap(bodyReading, bodyDone) {
		x.conn.disconnectWatcher.allowRead()
	} else if err == message.ErrAmbiguousFraming || err == errHeaderTooLarge {
		x.conn.server.Rejections.Inc(rejectReasonForError(err))
	}
	return n, err
}

func (b *requestBody) Ready() bool             { return b.body.Ready() }
func (b *requestBody) Trailer() message.Header { return nil }
func (b *requestBody) Close() error            { return nil }
