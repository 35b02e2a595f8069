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

// exchange is one request of a client. It is the request's message.Responder.
type exchange struct {
	w            http.ResponseWriter
	controller   http.ResponseController
	client       *clientConn
	ioTimeout    time.Duration
	request      message.Request
	upload       requestBody
	watchdog     *writeWatchdog // nil with HTTP/1.1, where the connection has a limit for writes
	responseSent bool
	fields       [16]message.Field // enough for most requests
}

var exchangePool = sync.Pool{New: func() any { return new(exchange) }}

// serveHTTP gives a request of net/http to the handler.
func serveHTTP(h message.Handler, w http.ResponseWriter, r *http.Request, ioTimeout time.Duration,
	rejections *message.RejectionCounter) {
	growStack()
	if r.ProtoMajor == 2 && r.ContentLength != 0 {
		defer r.Body.Close() // or its buffer stays, uncounted, while the end of the response waits for the client
	}

	x := exchangePool.Get().(*exchange)
	*x = exchange{
		w:          w,
		controller: *http.NewResponseController(w),
		ioTimeout:  ioTimeout,
		client:     r.Context().Value(clientKey{}).(*clientConn),
	}

	x.request = message.Request{
		Method:   r.Method,
		Host:     r.Host,
		Path:     cmp.Or(r.URL.RawPath, r.URL.EscapedPath(), "/"),
		Header:   appendHeader(x.fields[:0], r.Header),
		Target:   r.RequestURI,
		Protocol: r.Proto,
		Conn:     x.client.info,
	}
	if r.URL.RawQuery != "" || r.URL.ForceQuery {
		x.request.Query = "?" + r.URL.RawQuery
	}

	if x.client.framed != nil {
		x.client.framed.reachedHandler.Store(true)
	}

	for i, f := range x.request.Header { // the libraries do this only for HTTP/1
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
	if x.client.framed != nil {
		x.prepareHTTP1(r)
	}

	h.Serve(r.Context(), &x.request, x)
	if !x.responseSent {
		if x.client.framed != nil { // or http.Server waits for the rest of the body before it closes the connection
			_ = x.controller.SetReadDeadline(wire.ExpiredDeadline())
		}
		panic(http.ErrAbortHandler)
	}

	if r.ProtoMajor >= 2 {
		clear(r.Header) // the last bytes of the response may still wait for the client
	}

	*x = exchange{}
	exchangePool.Put(x)
}

// isValidTarget refuses addresses that are not those of HTTP, and those with a user, whom backends could take for the
// host.
func isValidTarget(u *url.URL) bool {
	return u.User == nil && (u.Scheme == "" || (u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")))
}

// growStack gives a goroutine the stack that a request needs, in one step and while there is little to move. HTTP/2
// starts a goroutine for each request.
//
//go:noinline
func growStack() {
	var padding [4 << 10]byte
	keepOnStack(&padding)
}

//go:noinline
func keepOnStack(*[4 << 10]byte) {}

func (x *exchange) prepareHTTP1(r *http.Request) {
	if r.ProtoAtLeast(1, 1) {
		x.request.Upgrade = x.request.Header.Upgrade()
	}
	if r.ContentLength != 0 {
		// If nobody reads the body, http.Server does so before it answers, however long the client takes.
		_ = x.controller.SetReadDeadline(time.Now().Add(x.ioTimeout))
	}
}

// requestBody is the Stream of a request.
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

func (x *exchange) isUploading() bool { return x.request.Body.Stream != nil && !x.upload.sawEOF.Load() }

// SetReadDeadline is for message.Responder.
func (x *exchange) SetReadDeadline(t time.Time) error { return x.controller.SetReadDeadline(t) }

// WriteInterim is for message.Responder.
func (x *exchange) WriteInterim(status int, h message.Header) {
	if x.request.Protocol == "HTTP/1.0" { // it knows no such responses
		return
	}
	if x.client.framed != nil && x.isUploading() && x.request.Header.Get("Expect") != "" {
		return // the upload may write "100 Continue" now, and net/http has no lock between the two
	}

	header := x.w.Header()
	finalHeader := maps.Clone(header) // has "Connection: close" while the server stops
	clear(header)
	copyHeader(header, h)
	if x.request.Protocol == "HTTP/2.0" {
		// After a reset, WriteHeader returns while another goroutine reads the map. With this key, that one gets a copy.
		header["Content-Length"] = nil
	}

	x.ensureWatchdog() // in HTTP/3, flow control also holds back a head
	x.watchdog.beginWrite()
	x.w.WriteHeader(status)
	x.watchdog.endWrite()
	clear(header)
	maps.Copy(header, finalHeader)
}

// Respond is for message.Responder.
func (x *exchange) Respond(r *message.Response) (sent int64, err error) {
	if x.watchdog.hasReset() { // in HTTP/3, the response would follow a part of an interim one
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
		h["Content-Type"] = nil // or http.Server guesses it, and a browser may run what is only text
	}
	if r.Body.Length >= 0 && message.HasBody(http.MethodGet, r.Status) {
		h["Content-Length"] = []string{strconv.FormatInt(r.Body.Length, 10)}
	}

	// What follows a body that was read in part must never be taken for another request.
	uploading := x.isUploading()
	partlyReadHTTP1 := uploading && x.client.framed != nil
	if r.CloseConn || partlyReadHTTP1 {
		h.Set("Connection", "close")
	}
	if partlyReadHTTP1 {
		_ = x.controller.EnableFullDuplex() // or the server reads the rest of the body before it lets the response begin
	}

	x.w.WriteHeader(r.Status)
	switch {
	case !message.HasBody(x.request.Method, r.Status):
	case r.Body.Stream != nil:
		sent, err = x.copyBody(r.Body.Stream)
	default:
		if err = x.writeBody(r.Body.Bytes, 0); err == nil {
			sent = int64(len(r.Body.Bytes))
		}
	}

	if uploading && !partlyReadHTTP1 && r.Status >= http.StatusMultipleChoices && sent > 0 && err == nil {
		// net/http resets the stream after the response, and curl 7.88 drops a body that arrives together with the reset.
		err = x.flush()
		time.Sleep(wire.SlowPathDelay)
	}

	if r.Flush && sent > 0 && err == nil {
		err = x.flushFinal()
	}
	if partlyReadHTTP1 && err == nil { // the server must not wait for the rest of the body
		err = errors.Join(x.flushFinal(), x.controller.SetReadDeadline(wire.ExpiredDeadline()))
	}

	x.responseSent = err == nil
	return sent, err
}

// responseBufferSize is how much net/http takes of a response without waiting for the client.
const responseBufferSize = 4 << 10

const blockSize = 64 << 10

var blockPool = sync.Pool{New: func() any { return new([blockSize]byte) }}

// copyBody flushes before it has to wait. So a short response takes one write, and no byte is held back.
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
		if n, err = src.Read(block[:]); n > 0 {
			if err := x.writeBody(block[:n], sent); err != nil {
				return sent, err
			}
			sent += int64(n)
		}
	}

	if err != io.EOF {
		_ = x.flush() // the client may have what has come
		return sent, err
	}
	if len(src.Trailer()) == 0 {
		return sent, nil
	}

	err = x.flush() // or a short body gets a length, after which no trailer can follow
	for _, f := range src.Trailer().Clone() {
		x.w.Header().Add(http.TrailerPrefix+http.CanonicalHeaderKey(f.Name), f.Value)
	}
	return sent, err
}

func (x *exchange) writeBody(p []byte, alreadySent int64) error {
	if alreadySent+int64(len(p)) >= responseBufferSize {
		x.ensureWatchdog()
	}
	x.watchdog.beginWrite()
	defer x.watchdog.endWrite()
	_, err := x.w.Write(p)
	return err
}

// ensureWatchdog prepares for writes that can wait for the client. Most responses are short, and have none.
func (x *exchange) ensureWatchdog() {
	if x.client.framed == nil && x.watchdog == nil {
		x.watchdog = &writeWatchdog{
			timeout:       x.ioTimeout,
			activeWriters: &x.client.activeWriters,
			resetStream:   func() { _ = x.controller.SetWriteDeadline(wire.ExpiredDeadline()) },
		} // HTTP/2 supports it
	}
}

// flushFinal sends the end of a response, with the limit that the server has if it does so by itself. net/http has none.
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

// switchProtocols joins the client and the backend until one of them ends.
func (x *exchange) switchProtocols(r *message.Response) error {
	if x.isUploading() { // the upload and the tunnel would both read from the client
		return message.ErrAmbiguousFraming
	}

	x.client.framed.upgraded.Store(true)
	c, rw, err := x.controller.Hijack()
	if err != nil {
		return err
	}
	defer c.Close()

	h := http.Header{"Connection": {"Upgrade"}, "Upgrade": {r.Upgrade}}
	copyHeader(h, r.Header)
	fixWebSocketHeaderCase(h)
	fmt.Fprintf(rw, "HTTP/1.1 %d %s\r\n", r.Status, http.StatusText(r.Status))
	_ = h.Write(rw) // an error shows in Flush
	_, _ = rw.WriteString("\r\n")
	if err := rw.Flush(); err != nil {
		return err
	}

	early, _ := rw.Peek(rw.Reader.Buffered())
	wire.CopyBidirectional(x.client.framed.ctx, wire.WithPrefix(c, bytes.Clone(early)), r.Tunnel, x.ioTimeout)
	return nil
}
