//go:build linux

package nginx

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
)

// request goes to the proxy on a new connection, whatever its host is.
type request struct {
	method  string   // empty: GET
	url     string   // its path is sent as it is written
	header  []string // "Name: value"; Host replaces that of the URL, which stays the server name of TLS
	body    string
	chunked bool
	http2   bool   // needs HTTPS
	raw     string // instead of method, path, header and body: the bytes to send

	from        string           // empty: clientAddr
	port        int              // 0: that of the scheme
	proxyHeader string           // of the PROXY protocol, with its line end
	certificate *tls.Certificate // of the client
	tls         *tls.Config      // for versions and ciphers

	note    string // for the reader of a recording
	answers answers
	mirror  string // a Service whose copy of the request is awaited
	// expect has fields of the original, or of minato if all may differ, so that a case tests what it means to.
	expect  outcome
	differs differences
}

func (r request) String() string {
	return strings.TrimSpace(cmp.Or(r.method, "GET") + " " + r.url + " " + r.note)
}

func (r request) parts() (scheme, host, target string) {
	scheme, rest, _ := strings.Cut(r.url, "://")
	host, target, _ = strings.Cut(rest, "/")
	return scheme, host, "/" + target
}

func (r request) host() string {
	_, host, _ := r.parts()
	return host
}

// The values of the field "error".
const noHandshake, noResponse, brokenBody = "no handshake", "no response", "broken body"

var requestID = regexp.MustCompile(`\b[0-9a-f]{32}\b`)

// addHeader leaves out what concerns only one connection or one moment. Random request ids become "ID".
func (o outcome) addHeader(prefix string, header http.Header) {
	for name, values := range header {
		value := requestID.ReplaceAllString(strings.Join(values, "\n"), "ID")
		hop := name == "Connection" && (value == "close" || value == "keep-alive")
		if len(values) > 0 && name != "Date" && !hop {
			o[prefix+name] = value
		}
	}
}

func (s *side) send(t *testing.T, r request) outcome {
	t.Helper()
	s.mu.Lock()
	s.answers, s.received = r.answers, outcome{}
	s.mu.Unlock()
	out := s.exchange(t, r)
	poll.Until(t, "the mirror has its copy", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return r.mirror == "" || s.received[r.mirror+" request"] != ""
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(out, s.received)
	return out
}

func (s *side) exchange(t *testing.T, r request) outcome {
	t.Helper()
	scheme, host, target := r.parts()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(cmp.Or(r.from, clientAddr))}}
	var conn net.Conn
	check(t, s.ns.Do(func() (err error) {
		port := cmp.Or(r.port, map[string]int{"http": 80, "https": 443}[scheme])
		conn, err = dialer.Dial("tcp4", fmt.Sprint(s.addr, ":", port))
		return err
	}))
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(poll.Timeout))
	io.WriteString(conn, r.proxyHeader)
	if scheme == "https" {
		secure := tls.Client(conn, r.tlsConfig(host))
		if secure.Handshake() != nil {
			return outcome{"error": noHandshake}
		}
		conn = secure
	}
	response, err := r.roundTrip(conn, host, target)
	if err != nil {
		return outcome{"error": noResponse}
	}
	out := outcome{"status": fmt.Sprint(response.StatusCode)}
	var body io.Reader = response.Body
	if encoding := response.Header.Get("Content-Encoding"); s.decoders[encoding] != nil {
		body = s.decoders[encoding](body)
	} else if encoding == "gzip" {
		buffered := bufio.NewReader(body)
		if magic, _ := buffered.Peek(2); string(magic) != "\x1f\x8b" {
			body = buffered
		} else if body, err = gzip.NewReader(buffered); err != nil {
			return outcome{"error": brokenBody}
		}
	}
	text, err := io.ReadAll(body)
	if out["body"] = string(text); err != nil {
		out["error"] = brokenBody
	}
	out.addHeader("header ", response.Header)
	return out
}

func (r request) tlsConfig(host string) *tls.Config {
	config := cmp.Or(r.tls.Clone(), &tls.Config{})
	name, _, _ := strings.Cut(host, ":")
	config.InsecureSkipVerify, config.ServerName = true, cmp.Or(config.ServerName, name)
	if r.certificate != nil { // also to a server that asks for other issuers
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return r.certificate, nil
		}
	}
	if r.http2 {
		config.NextProtos = []string{"h2"}
	}
	return config
}

func (r request) roundTrip(conn net.Conn, host, target string) (*http.Response, error) {
	method, header := cmp.Or(r.method, http.MethodGet), parseHeader(r.header)
	if r.http2 {
		out, err := http.NewRequest(method, r.url, strings.NewReader(r.body))
		if err != nil {
			return nil, err
		}
		if out.Header, out.Host = header, header.Get("Host"); r.chunked {
			out.ContentLength = -1
		}
		return (&http.Transport{ForceAttemptHTTP2: true, DisableCompression: true,
			DialTLSContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}).RoundTrip(out)
	}
	lines, body := []string{method + " " + target + " HTTP/1.1"}, r.body
	if header["Host"] == nil {
		lines = append(lines, "Host: "+host)
	}
	switch lines = append(lines, r.header...); {
	case r.chunked && body == "":
		lines, body = append(lines, "Transfer-Encoding: chunked"), "0\r\n\r\n"
	case r.chunked:
		lines, body = append(lines, "Transfer-Encoding: chunked"), fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(body), body)
	case body != "":
		lines = append(lines, fmt.Sprint("Content-Length: ", len(body)))
	}
	// A proxy may answer without reading all of it.
	go io.WriteString(conn, cmp.Or(r.raw, strings.Join(lines, "\r\n")+"\r\n\r\n"+body))
	for reader := bufio.NewReader(conn); ; {
		response, err := http.ReadResponse(reader, &http.Request{Method: method})
		if err != nil || response.StatusCode != http.StatusContinue {
			return response, err
		}
	}
}
