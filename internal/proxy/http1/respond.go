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

// SetReadDeadline is for message.Responder.
func (x *exchange) SetReadDeadline(t time.Time) error { return x.conn.SetReadDeadline(t) }

// WriteInterim is for message.Responder.
func (x *exchange) WriteInterim(status int, h message.Header) {
	if x.request.Protocol == http10 { // it knows no such responses
		return
	}
	x.writeMu.Lock()
	defer x.writeMu.Unlock()
	_, _ = x.conn.Write(append(appendFields(appendStatusLine(nil, status, ""), h), "\r\n"...)) // an error shows in Respond
}

// sendContinue asks for the body, if the client waits for that.
func (x *exchange) sendContinue() {
	x.writeMu.Lock()
	defer x.writeMu.Unlock()
	if x.expectsContinue {
		x.expectsContinue = false
		_, _ = x.conn.Write([]byte("HTTP/1.1 100 Continue\r\n\r\n")) // an error shows in the read
	}
}

// Respond is for message.Responder.
func (x *exchange) Respond(res *message.Response) (sent int64, err error) {
	x.writeMu.Lock()
	bodyWithheld := x.expectsContinue // the client may or may not send its body now
	x.expectsContinue = false
	x.writeMu.Unlock()
	if res.Tunnel != nil {
		return 0, x.switchProtocols(res)
	}

	hasBody := message.HasBody(x.request.Method, res.Status)
	unknownLength := hasBody && res.Body.Length == message.UnknownLength
	chunked := unknownLength && x.request.Protocol == http11
	x.closeAfterResponse = x.closeAfterResponse || res.CloseConn || x.conn.server.Draining() || (unknownLength && !chunked) || bodyWithheld || !x.canFindNextRequest()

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

// canFindNextRequest reports whether the start of the next request can be found. What follows a body that was read in part must
// never be taken for a request.
func (x *exchange) canFindNextRequest() bool {
	length := x.request.Body.Length
	return x.bodyState.Load() == bodyDone || (0 < length && length <= maxDiscardBytes && x.bodyState.Load() == bodyUnread)
}

func (x *exchange) appendHead(b []byte, r *message.Response, chunked bool) []byte {
	b = appendFields(appendStatusLine(b, r.Status, r.Reason), r.Header)
	if _, hasDate := r.Header.Lookup("Date"); !hasDate {
		b = append(time.Now().UTC().AppendFormat(append(b, "Date: "...), http.TimeFormat), "\r\n"...)
	}

	switch {
	case chunked:
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	case r.Body.Length >= 0 && message.HasBody(http.MethodGet, r.Status):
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
	b = strconv.AppendInt(append(b, "HTTP/1.1 "...), int64(status), 10)
	if reason == "" || !isFieldValue(reason) {
		reason = http.StatusText(status)
	}
	b = append(append(b, ' '), reason...)
	return append(b, "\r\n"...)
}

// switchProtocols joins the client and the backend until one of them ends.
func (x *exchange) switchProtocols(r *message.Response) error {
	if x.bodyState.Load() != bodyDone {
		return message.ErrAmbiguousFraming
	}

	c := x.conn
	c.watcher.stop()
	out := appendFields(appendStatusLine(x.out[:0], r.Status, r.Reason), r.Header)
	out = appendField(appendField(out, "Connection", "Upgrade"), "Upgrade", r.Upgrade)
	if _, err := c.Write(append(out, "\r\n"...)); err != nil {
		return err
	}

	buffered, _ := x.in.Peek(x.in.Buffered())
	early := bytes.Clone(buffered)
	if c.hasPeekedByte {
		early = append(early, c.peekedByte[0])
	}

	wire.CopyBidirectional(c.ctx, wire.WithPrefix(c.Conn, early), r.Tunnel, c.server.IOTimeout)
	return nil
}

// writeRejection answers a request that cannot be read.
func (x *exchange) writeRejection(status int) error {
	text := fmt.Sprintf("%d %s\n", status, http.StatusText(status))
	x.closeAfterResponse = true
	out := x.appendHead(x.out[:0], &message.Response{
		Status: status,
		Body:   message.BytesBody([]byte(text)),
		Header: message.Header{{Name: "Content-Type", Value: "text/plain; charset=utf-8"}},
	}, false)
	if x.request.Method != http.MethodHead {
		out = append(out, text...)
	}
	_, err := x.conn.Write(out)
	return err
}
