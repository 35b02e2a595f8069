package nethttp

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/textproto"
	"net/url"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// exchange holds the state of one client request, and implements message.Responder for it.
type exchange struct {
	w             http.ResponseWriter
	controller    http.ResponseController
	client        *clientConn
	ioTimeout     time.Duration
	request       message.Request
	upload        requestBody
	watchdog      *writeWatchdog // nil with HTTP/1.1, whose connection has its own write timeout
	responseSent  bool
	headerStorage [16]message.Field // backs request.Header, and is large enough for most requests
}

var exchangePool = sync.Pool{New: func() any { return new(exchange) }}

// serveHTTP converts an http.Request to a message.Request and passes it to the handler. It aborts the connection or
// stream unless the handler sends a complete response.
func serveHTTP(h message.Handler, w http.ResponseWriter, r *http.Request, ioTimeout time.Duration,
	rejections *message.RejectionCounter) {
	growStack()
	if r.ProtoMajor == 2 && r.ContentLength != 0 {
		// Free the request body's buffer on return. net/http would keep it, outside the memory budget, until a slow client
		// has read the end of the response.
		defer r.Body.Close()
	}

	x := exchangePool.Get().(*exchange)
	*x = exchange{
		w:          w,
		controller: *http.NewResponseController(w),
		ioTimeout:  ioTimeout,
		client:     r.Context().Value(clientConnKey{}).(*clientConn),
	}

	x.request = message.Request{
		Method:   r.Method,
		Host:     r.Host,
		Path:     cmp.Or(r.URL.RawPath, r.URL.EscapedPath(), "/"),
		Header:   appendHeader(x.headerStorage[:0], r.Header),
		Target:   r.RequestURI,
		Protocol: r.Proto,
		Conn:     x.client.info,
	}
	if r.URL.RawQuery != "" || r.URL.ForceQuery {
		x.request.Query = "?" + r.URL.RawQuery
	}

	// Keep framingCheckConn.Write from counting the handler's response as a rejection by net/http.
	if x.client.http1Conn != nil {
		x.client.http1Conn.reachedHandler.Store(true)
	}

	for i, f := range x.request.Header { // net/http and quic-go trim values only for HTTP/1
		x.request.Header[i].Value = textproto.TrimString(f.Value)
	}

	if !isValidTarget(r.URL) {
		rejections.Inc(message.BadRequestLine)
		w.Header().Set("Connection", "close")
		http.Error(w, "400 Bad Request", http.StatusBadRequest)
		return
	}

	if r.ContentLength != 0 {
		x.upload.Reader = r.Body
		x.request.Body = message.Body{Length: r.ContentLength, Stream: &x.upload}
	}
	if x.client.http1Conn != nil {
		x.prepareHTTP1(r)
	}

	h.Serve(r.Context(), &x.request, x)
	// Without a complete response, abort the connection or stream. net/http does that on this panic.
	if !x.responseSent {
		if x.client.http1Conn != nil { // do not let http.Server wait for the rest of the body before closing
			_ = x.controller.SetReadDeadline(wire.ExpiredDeadline())
		}
		panic(http.ErrAbortHandler)
	}

	if r.ProtoMajor >= 2 {
		clear(r.Header) // free the header now, because the end of the response may wait for a slow client
	}

	*x = exchange{}
	exchangePool.Put(x)
}

// isValidTarget reports whether a request target is a path or an HTTP(S) URL. It rejects user info, which a backend
// could mistake for the host.
func isValidTarget(u *url.URL) bool {
	if u.User != nil {
		return false
	}
	if u.Scheme == "" {
		return true
	}
	return u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// growStack grows the goroutine's stack to the size that a request needs, in one step and while there is little to
// copy. net/http starts a new goroutine for each HTTP/2 request.
//
//go:noinline
func growStack() {
	var padding [4 << 10]byte
	keepOnStack(&padding)
}

// keepOnStack stops the compiler from optimizing away the array in growStack.
//
//go:noinline
func keepOnStack(*[4 << 10]byte) {}

// prepareHTTP1 records a requested upgrade, and limits how long reading the request body may take.
func (x *exchange) prepareHTTP1(r *http.Request) {
	if r.ProtoAtLeast(1, 1) {
		x.request.Upgrade = x.request.Header.Upgrade()
	}
	if r.ContentLength != 0 {
		// Without a deadline, http.Server would wait forever to drain a body that the handler ignores.
		_ = x.controller.SetReadDeadline(time.Now().Add(x.ioTimeout))
	}
}

// requestBody adapts the body of an http.Request to message.Stream.
type requestBody struct {
	io.Reader
	sawEOF atomic.Bool
}

func (b *requestBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	b.sawEOF.Store(errors.Is(err, io.EOF))
	return n, err
}

func (*requestBody) Ready() bool             { return false }
func (*requestBody) Trailer() message.Header { return nil }
func (*requestBody) Close() error            { return nil }

// isUploading reports whether the request has a body that has not been read to its end.
func (x *exchange) isUploading() bool {
	return x.request.Body.Stream != nil && !x.upload.sawEOF.Load()
}

// SetReadDeadline implements message.Responder.
func (x *exchange) SetReadDeadline(t time.Time) error { return x.controller.SetReadDeadline(t) }

// WriteInterim implements message.Responder.
func (x *exchange) WriteInterim(status int, h message.Header) {
	if x.request.Protocol == "HTTP/1.0" { // HTTP/1.0 has no 1xx responses
		return
	}
	if x.client.http1Conn != nil && x.isUploading() && x.request.Header.Get("Expect") != "" {
		return // net/http may write "100 Continue" during the upload, which would race with this response
	}

	// net/http uses the same header map for all responses. Save its content, and restore it after the 1xx response.
	header := x.w.Header()
	finalHeader := maps.Clone(header) // contains "Connection: close" during shutdown
	clear(header)
	copyHeader(header, h)
	if x.request.Protocol == "HTTP/2.0" {
		// A Content-Length key makes net/http copy the map. Without the copy, its writer goroutine could still be reading the
		// map after a stream reset, while the code below changes it.
		header["Content-Length"] = nil
	}

	x.ensureWatchdog() // in HTTP/3, flow control also blocks headers
	x.watchdog.beginWrite()
	x.w.WriteHeader(status)
	x.watchdog.endWrite()

	clear(header)
	maps.Copy(header, finalHeader)
}

// Respond implements message.Responder. It sends the response, and returns the number of body bytes sent.
func (x *exchange) Respond(r *message.Response) (sent int64, err error) {
	if x.watchdog.hasTimedOut() { // a 1xx response timed out halfway, so nothing valid can follow it
		return 0, os.ErrDeadlineExceeded
	}

	if r.Tunnel != nil {
		err = x.switchProtocols(r)
		x.responseSent = err == nil
		return 0, err
	}

	h := x.w.Header()
	copyHeader(h, r.Header)
	if _, hasContentType := h["Content-Type"]; !hasContentType {
		h["Content-Type"] = nil // disable content sniffing, or a browser might execute plain text
	}
	if r.Body.Length >= 0 && message.HasBody(http.MethodGet, r.Status) {
		h["Content-Length"] = []string{strconv.FormatInt(r.Body.Length, 10)}
	}

	// The remainder of a partly read body must never be parsed as another request.
	uploading := x.isUploading()
	partlyReadHTTP1 := uploading && x.client.http1Conn != nil
	if r.CloseConn || partlyReadHTTP1 {
		h.Set("Connection", "close")
	}
	if partlyReadHTTP1 {
		_ = x.controller.EnableFullDuplex() // otherwise net/http reads the rest of the body before it responds
	}

	x.w.WriteHeader(r.Status)
	switch {
	case !message.HasBody(x.request.Method, r.Status):
	case r.Body.Stream != nil:
		sent, err = x.copyBody(r.Body.Stream)
	default:
		err = x.writeBody(r.Body.Bytes, 0)
		if err == nil {
			sent = int64(len(r.Body.Bytes))
		}
	}

	rejectedMidUpload := uploading && !partlyReadHTTP1 && r.Status >= http.StatusMultipleChoices
	if rejectedMidUpload && sent > 0 && err == nil {
		// net/http resets the stream after the response. Send the body first and pause, because curl 7.88 drops a body that
		// arrives together with the reset.
		err = x.flush()
		time.Sleep(wire.LongWaitThreshold)
	}

	// Wait until the last bytes are sent, if requested. By default net/http sends them after the handler has returned.
	if r.FlushBeforeReturn && sent > 0 && err == nil {
		err = x.flushFinal()
	}
	if partlyReadHTTP1 && err == nil { // the server must not wait for the rest of the body
		err = errors.Join(x.flushFinal(), x.controller.SetReadDeadline(wire.ExpiredDeadline()))
	}

	x.responseSent = err == nil
	return sent, err
}

// responseBufferSize is how much of a response net/http buffers without blocking on the client.
const responseBufferSize = 4 << 10

const blockSize = 64 << 10

var blockPool = sync.Pool{New: func() any { return new([blockSize]byte) }}

// copyBody sends a streamed response body and its trailer. It flushes only before a read would block, so a short
// response takes one write and no byte is delayed.
func (x *exchange) copyBody(src message.Stream) (sent int64, err error) {
	block := blockPool.Get().(*[blockSize]byte)
	defer blockPool.Put(block)

	for err == nil {
		if !src.Ready() {
			if err := x.flush(); err != nil {
				return sent, err
			}
		}

		var n int
		n, err = src.Read(block[:])
		if n > 0 {
			if err := x.writeBody(block[:n], sent); err != nil {
				return sent, err
			}
			sent += int64(n)
		}
	}

	if err != io.EOF {
		_ = x.flush() // deliver the part that did arrive
		return sent, err
	}
	if len(src.Trailer()) == 0 {
		return sent, nil
	}

	err = x.flush() // without a flush, net/http adds Content-Length to a short body and sends no trailer
	for _, f := range src.Trailer().Clone() {
		x.w.Header().Add(http.TrailerPrefix+http.CanonicalHeaderKey(f.Name), f.Value)
	}
	return sent, err
}

// writeBody writes part of the response body. Once the body exceeds net/http's buffer, a write can block, so the
// watchdog limits its duration.
func (x *exchange) writeBody(p []byte, alreadySent int64) error {
	if alreadySent+int64(len(p)) >= responseBufferSize {
		x.ensureWatchdog()
	}
	x.watchdog.beginWrite()
	defer x.watchdog.endWrite()
	_, err := x.w.Write(p)
	return err
}

// ensureWatchdog creates the write watchdog for an HTTP/2 or HTTP/3 stream before a write that may block. Most
// responses are short and never need one.
func (x *exchange) ensureWatchdog() {
	if x.client.http1Conn == nil && x.watchdog == nil {
		x.watchdog = &writeWatchdog{
			timeout:       x.ioTimeout,
			activeWriters: &x.client.activeWriters,
			// This cannot fail, because streams support write deadlines.
			resetStream: func() { _ = x.controller.SetWriteDeadline(wire.ExpiredDeadline()) },
		}
	}
}

// flushFinal flushes the end of a response, with the same timeout as the server's own final flush: the I/O timeout for
// HTTP/3, and none for HTTP/1 and HTTP/2.
func (x *exchange) flushFinal() error {
	if x.request.Protocol == "HTTP/3.0" {
		return x.flush()
	}
	return x.controller.Flush()
}

func (x *exchange) flush() error {
	x.ensureWatchdog()
	x.watchdog.beginWrite()
	defer x.watchdog.endWrite()
	return x.controller.Flush()
}

// switchProtocols sends the 101 response, then copies data between client and backend until the tunnel closes.
func (x *exchange) switchProtocols(r *message.Response) error {
	if x.isUploading() { // the upload and the tunnel would both read from the client
		return message.ErrAmbiguousFraming
	}

	x.client.http1Conn.upgraded.Store(true)
	c, rw, err := x.controller.Hijack()
	if err != nil {
		return err
	}
	defer c.Close()

	h := http.Header{"Connection": {"Upgrade"}, "Upgrade": {r.Upgrade}}
	copyHeader(h, r.Header)
	fixWebSocketHeaderCase(h)
	fmt.Fprintf(rw, "HTTP/1.1 %d %s\r\n", r.Status, http.StatusText(r.Status))
	_ = h.Write(rw) // Flush reports any error
	_, _ = rw.WriteString("\r\n")
	if err := rw.Flush(); err != nil {
		return err
	}

	// net/http may already have read the client's first bytes of the new protocol.
	alreadyRead, _ := rw.Peek(rw.Reader.Buffered())
	clientSide := wire.WithPrefix(c, bytes.Clone(alreadyRead))
	wire.CopyBidirectional(x.client.http1Conn.ctx, clientSide, r.Tunnel, x.ioTimeout)
	return nil
}
