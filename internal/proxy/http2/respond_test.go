package http2

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

type arrived struct {
	io.ReadCloser
	trailer message.Header
}

func (arrived) Ready() bool               { return true }
func (a arrived) Trailer() message.Header { return a.trailer }

func header(fields ...string) (h message.Header) {
	for _, f := range fields {
		name, value, _ := strings.Cut(f, "=")
		h.Add(name, value)
	}
	return h
}

func streamed(length int64, content string, trailer ...string) message.Body {
	return message.Body{Length: length,
		Stream: arrived{io.NopCloser(iotest.DataErrReader(strings.NewReader(content))), header(trailer...)}}
}

func TestTheFramesOfAResponse(t *testing.T) {
	const head, failed = "1 HEADERS :status=200", "|1 RST_STREAM INTERNAL_ERROR"
	long := "a=" + strings.Repeat("~", 40_000)
	for want, r := range map[string]message.Response{
		head + " grpc-status=5 END":                 {Header: header("Grpc-Status=5"), Body: streamed(-1, "")},
		head + "|1 HEADERS a=b END":                 {Body: streamed(-1, "", "A=b", "Content-Length=1")},
		head + "|1 DATA 2|1 HEADERS a=b END":        {Body: streamed(-1, "ab", "A=b")},
		head + "|1 DATA 2 END":                      {Body: streamed(-1, "ab", "Connection=close")},
		head + " content-length=1" + failed:         {Body: streamed(1, "ab")},
		head + " content-length=3" + failed:         {Body: streamed(3, "ab")},
		head + " " + long + " content-length=0 END": {Header: header(long)},
		head + " a=b content-length=0 END": {
			Header: header("A= b ", "Keep-Alive=1", "Content-Length=7", ":status=404", "B=\r\nC: d")},
	} {
		connected(t, func(c *client) {
			r.Status = 200
			c.answer = func(_ *message.Request, w message.Responder) { w.Respond(&r) }
			c.get(1, "/answer")
			c.expect(strings.Split(want, "|")...)
		})
	}
}

func TestNoHeaderKeepsTheMemoryOfAMessage(t *testing.T) {
	connected(t, func(c *client) {
		memory := make([]byte, 3)
		c.answer = func(r *message.Request, w message.Responder) {
			copy(memory, r.Query[1:])
			w.Respond(&message.Response{Status: 204, Header: header(message.UnsafeString(memory))})
		}
		for i, field := range []string{"a=1", "a=2", "b=2", "a=1"} {
			c.get(uint32(2*i+1), "/answer?"+field)
			c.expect(fmt.Sprint(2*i+1, " HEADERS :status=204 ", field, " END"))
		}
	})
}

func TestAnAnswerDuringAnUpload(t *testing.T) {
	connected(t, func(c *client) {
		c.answer = func(r *message.Request, w message.Responder) {
			w.WriteInterim(103, header("Link=</a>"))
			w.SetReadDeadline(time.Now().Add(time.Second))
			if _, err := r.Body.Stream.Read(make([]byte, 1)); wire.IsTimeout(err) {
				w.Respond(&message.Response{Status: 408, Body: message.BytesBody([]byte("late"))})
			}
		}
		c.post(1, "/answer", "expect=100-continue")
		c.expect("1 HEADERS :status=103 link=</a>", "1 HEADERS :status=100")
		time.Sleep(time.Second)
		c.expect("1 HEADERS :status=408 content-length=4", "1 DATA 4 END")
		time.Sleep(wire.LongWaitThreshold)
		c.expect("1 RST_STREAM NO_ERROR")
	})
}

func TestAPanicLosesOnlyItsStream(t *testing.T) {
	connected(t, func(c *client) {
		c.answer = func(*message.Request, message.Responder) { panic("a fault") }
		c.get(1, "/answer")
		c.get(3, "/")
		c.expect("1 RST_STREAM INTERNAL_ERROR", served(3))
	})
}
