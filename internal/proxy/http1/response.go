package http1

import (
	"bytes"
	"io"
	"net/http"
	"strings"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// readResponse reads the final response's header and prepares its body for reading. It forwards 1xx responses that come
// first.
func (x *roundTrip) readResponse(req *message.Request, res *message.Response) error {
	for range message.MaxInterimResponses + 1 {
		protocol, err := x.readHead(res)
		if err != nil {
			return x.upload.preferUploadError(err)
		}

		length, chunked, ok := parseFraming(protocol, res.Header)
		switch {
		case !ok:
			return errMalformed
		case res.Status >= 200:
			x.openBody(req, res, protocol, length, chunked)
			return nil
		case res.Status == http.StatusSwitchingProtocols:
			return x.openTunnel(req, res)
		case res.Status != http.StatusContinue && req.InterimWriter != nil: // 100 comes from our own server
			res.Header.DelHopByHop()
			req.InterimWriter.WriteInterim(res.Status, res.Header)
		}
	}
	return message.ErrTooManyInterim
}

// readHead parses one status line and header into res, and returns the HTTP version.
func (x *roundTrip) readHead(res *message.Response) (protocol string, err error) {
	x.head.reset(message.MaxResponseHeaderBytes)
	line, _, err := x.head.readLine(x.in)
	if err != nil {
		return "", err
	}

	protocol, line, _ = strings.Cut(line, " ")
	code, reason, _ := strings.Cut(strings.TrimLeft(line, " "), " ")
	status, ok := message.ParseNumber(code, 10)
	validVersion := protocol == http11 || protocol == http10
	validStatus := ok && len(code) == 3 && status >= 100
	if !validVersion || !validStatus || !isValidFieldValue(reason) {
		return "", errMalformed
	}

	*res = message.Response{Status: int(status), Reason: reason, Header: res.Header.Reset()}
	for {
		line, err = x.head.readUnfoldedLine(x.in)
		if err != nil || line == "" {
			return protocol, err
		}

		if f, ok := parseField(line); ok {
			res.Header.Add(f.Name, trimWhitespace(f.Value))
			continue
		}

		// Skip a malformed line if that is safe. The connection will not be reused.
		x.sawMalformedLine = true
		if mayAffectFraming(line) {
			return "", errMalformed
		}
	}
}

// mayAffectFraming reports whether a lenient parser could mistake a malformed header line for the end of the header, a
// Content-Length or a Transfer-Encoding. Other malformed lines are harmless, and embedded devices do send them.
func mayAffectFraming(line string) bool {
	// Reduce the name to its letters, so that a variant such as "Content_Length " is recognized.
	name, _, _ := strings.Cut(strings.TrimLeft(line, ":"), ":")
	letters := strings.Map(func(r rune) rune {
		if r < 'A' || r > 'Z' {
			return -1
		}
		return r
	}, strings.ToUpper(name))

	resemblesFraming := strings.HasPrefix(letters, "CONTENTLENGTH") || strings.HasPrefix(letters, "TRANSFERENCODING")
	return line[0] <= ' ' || !isValidFieldValue(line) || resemblesFraming
}

// parseFraming returns a response's Content-Length and whether it is chunked. ok is false if the header is ambiguous.
func parseFraming(protocol string, h message.Header) (length int64, chunked, ok bool) {
	length = int64(message.UnknownLength)
	digits := ""
	for _, f := range h {
		switch {
		case f.Is("Content-Length"): // may be repeated, but only with the same value
			length, ok = message.ParseNumber(f.Value, 10)
			conflicts := digits != "" && f.Value != digits
			if !ok || conflicts {
				return 0, false, false
			}
			digits = f.Value
		case f.Is("Transfer-Encoding"): // must appear once, with the value "chunked" in any case
			valid := protocol == http11 && message.Field{Name: f.Value}.Is("chunked")
			if chunked || !valid || declaresFramingTrailer(h) {
				return 0, false, false
			}
			chunked = true
		}
	}
	return length, chunked, true
}

// openBody sets up res.Body for reading, and decides whether the connection can be reused afterwards.
func (x *roundTrip) openBody(req *message.Request, res *message.Response, protocol string, length int64, chunked bool) {
	x.upload.onResponseStarted()

	// A body of unknown length may be forwarded in chunks. Go clients reject a chunked response with a header such as
	// "Trailer: Content-Length", so remove that header.
	if length == message.UnknownLength && declaresFramingTrailer(res.Header) {
		res.Header.Del("Trailer")
	}

	conflictingFraming := chunked && length >= 0
	x.connReusable = !req.CloseConn && !x.sawMalformedLine && isKeepAlive(protocol, res.Header) && !conflictingFraming
	if chunked {
		length = message.UnknownLength
	}

	res.Header.DelHopByHop()
	res.Body = message.Body{Length: length, Stream: x}
	if !message.HasBody(req.Method, res.Status) {
		// Do not reuse the connection if a 204 response declares a body, because the backend may really send one.
		x.connReusable = x.connReusable && (res.Status != http.StatusNoContent || (length <= 0 && !chunked))
		length = 0
		chunked = false
	}

	x.connReusable = x.connReusable && (chunked || length >= 0) // any other body ends only when the connection closes
	x.reset(x.in, length, chunked)
	if length == 0 {
		x.releaseConn(true) // there is no body, so the response is already complete
	}
}

// openTunnel handles a 101 response by handing the backend connection to the caller as res.Tunnel.
func (x *roundTrip) openTunnel(req *message.Request, res *message.Response) error {
	if !res.AcceptUpgrade(req) || !x.upload.awaitFullySent() {
		return message.ErrUnexpectedUpgrade
	}

	x.conn.socket.UnwatchContext()
	res.Header.DelHopByHop()
	buffered, _ := x.in.Peek(x.in.Buffered())
	res.Tunnel = wire.WithPrefix(x.conn.Conn, bytes.Clone(buffered))

	// The body is empty. It exists only so that closing it closes the backend connection.
	x.connReusable = false
	x.reset(x.in, 0, false)
	res.Body = message.Body{Stream: x}
	return nil
}

// Read implements message.Stream. It releases the connection as soon as the last bytes have been read.
func (x *roundTrip) Read(p []byte) (int, error) {
	n, err := x.bodyReader.Read(p)
	if err != nil {
		x.releaseConn(err == io.EOF)
	}
	return n, err
}
