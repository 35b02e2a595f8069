package http1

import (
	"bytes"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// SetReadDeadline implements message.Responder.
func (x *exchange) SetReadDeadline(t time.Time) error { return x.conn.SetReadDeadline(t) }

// WriteInterim implements message.Responder.
func (x *exchange) WriteInterim(status int, h message.Header) {
	if x.request.Protocol == http10 { // HTTP/1.0 has no 1xx responses
		return
	}

	x.writeMu.Lock()
	defer x.writeMu.Unlock()

	out := appendStatusLine(nil, status, "")
	out = appendFields(out, h)
	out = append(out, "\r\n"...)
	_, _ = x.conn.Write(out) // Respond reports any error
}

// sendContinue sends "100 Continue" if the client is waiting for it before sending the body.
func (x *exchange) sendContinue() {
	x.writeMu.Lock()
	defer x.writeMu.Unlock()
	if x.expectsContinue {
		x.expectsContinue = false
		_, _ = x.conn.Write([]byte("HTTP/1.1 100 Continue\r\n\r\n")) // the next read reports any error
	}
}

// Respond implements message.Responder.
func (x *exchange) Respond(res *message.Response) (sent int64, err error) {
	// It is too late for "100 Continue". A client that still waits for it may or may not send its body, so its connection
	// cannot be reused.
	x.writeMu.Lock()
	bodyWithheld := x.expectsContinue
	x.expectsContinue = false
	x.writeMu.Unlock()

	if res.Tunnel != nil {
		return 0, x.switchProtocols(res)
	}

	// Choose the framing, and decide whether the connection can stay open. HTTP/1.0 has no chunks.
	hasBody := message.HasBody(x.request.Method, res.Status)
	unknownLength := hasBody && res.Body.Length == message.UnknownLength
	chunked := unknownLength && x.request.Protocol == http11
	closeRequested := x.closeAfterResponse || res.CloseConn || x.conn.server.Draining()
	bodyEndsAtClose := unknownLength && !chunked
	x.closeAfterResponse = closeRequested || bodyEndsAtClose || bodyWithheld || !x.canReachEndOfBody()

	// Use the exchange's own buffer for a small response, and a pooled buffer for a large one.
	out := x.out[:0]
	if hasBody && (unknownLength || res.Body.Length > smallBlockSize/2) {
		block := blockPool.Get().(*[blockSize]byte)
		defer blockPool.Put(block)
		out = block[:0]
	}

	out = x.appendHead(out, res, chunked)
	if hasBody && res.Body.Stream != nil {
		sent, err = copyBody(x.conn, out, res.Body.Stream, res.Body.Length, chunked)
	} else {
		if hasBody {
			out = append(out, res.Body.Bytes...)
			sent = int64(len(res.Body.Bytes))
		}
		_, err = x.conn.Write(out)
	}

	x.responseSent = err == nil
	return sent, err
}

// canReachEndOfBody reports whether the request body was read completely, or is unread and small enough to discard.
// Otherwise the connection must close, or the rest of the body would be parsed as the next request.
func (x *exchange) canReachEndOfBody() bool {
	length := x.request.Body.Length
	discardable := 0 < length && length <= maxDiscardBytes
	return x.bodyState.Load() == bodyDone || (discardable && x.bodyState.Load() == bodyUnread)
}

// appendHead appends the response's status line and header to b, adding the Date, framing and Connection fields.
func (x *exchange) appendHead(b []byte, r *message.Response, chunked bool) []byte {
	b = appendStatusLine(b, r.Status, r.Reason)
	b = appendFields(b, r.Header)
	if _, hasDate := r.Header.Lookup("Date"); !hasDate {
		b = append(b, "Date: "...)
		b = time.Now().UTC().AppendFormat(b, http.TimeFormat)
		b = append(b, "\r\n"...)
	}

	switch {
	case chunked:
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	case r.Body.Length >= 0 && message.HasBody(http.MethodGet, r.Status): // HEAD gets the same Content-Length as GET
		b = appendContentLength(b, r.Body.Length)
	}

	switch {
	case x.closeAfterResponse:
		b = append(b, "Connection: close\r\n"...)
	case x.request.Protocol == http10:
		b = append(b, "Connection: keep-alive\r\n"...)
	}
	return append(b, "\r\n"...)
}

func appendStatusLine(b []byte, status int, reason string) []byte {
	if reason == "" || !isValidFieldValue(reason) {
		reason = http.StatusText(status)
	}

	b = append(b, "HTTP/1.1 "...)
	b = strconv.AppendInt(b, int64(status), 10)
	b = append(b, ' ')
	b = append(b, reason...)
	return append(b, "\r\n"...)
}

// switchProtocols sends the 101 response, then copies data between client and backend until the tunnel closes.
func (x *exchange) switchProtocols(r *message.Response) error {
	if x.bodyState.Load() != bodyDone {
		return message.ErrAmbiguousFraming
	}

	c := x.conn
	c.disconnectWatcher.stop()

	out := appendStatusLine(x.out[:0], r.Status, r.Reason)
	out = appendFields(out, r.Header)
	out = appendField(out, "Connection", "Upgrade")
	out = appendField(out, "Upgrade", r.Upgrade)
	out = append(out, "\r\n"...)
	if _, err := c.Write(out); err != nil {
		return err
	}

	// Bytes that were already read from the client belong to the new protocol, so pass them on first.
	buffered, _ := x.in.Peek(x.in.Buffered())
	early := bytes.Clone(buffered)
	if c.hasPeekedByte {
		early = append(early, c.peekedByte[0])
	}

	wire.CopyBidirectional(c.ctx, wire.WithPrefix(c.Conn, early), r.Tunnel, c.server.IOTimeout)
	return nil
}

// writeRejection sends a plain-text error response for a request that could not be parsed.
func (x *exchange) writeRejection(status int) error {
	text := fmt.Sprintf("%d %s\n", status, http.StatusText(status))
	x.closeAfterResponse = true

	res := &message.Response{
		Status: status,
		Body:   message.BytesBody([]byte(text)),
		Header: message.Header{{Name: "Content-Type", Value: "text/plain; charset=utf-8"}},
	}
	const chunked = false
	out := x.appendHead(x.out[:0], res, chunked)
	if x.request.Method != http.MethodHead {
		out = append(out, text...)
	}

	_, err := x.conn.Write(out)
	return err
}
