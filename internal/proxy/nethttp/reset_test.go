package nethttp

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
)

// earlyHints is a message.Handler that sends these hints before each response.
type earlyHints message.Header

func (h earlyHints) Serve(_ context.Context, _ *message.Request, client message.Responder) {
	for range 3 {
		client.WriteInterim(http.StatusEarlyHints, message.Header(h))
	}
	client.Respond(&message.Response{Status: http.StatusNoContent})
}

// The race detector sees a change of the header at once. Without it, the process only crashes now and then.
func TestAResetDuringEarlyHintsLeavesTheirHeaderAlone(t *testing.T) {
	var hints message.Header
	for i := range 50 {
		hints.Add(fmt.Sprint("Link-", i), "</a>")
	}
	s := NewServer(t.Context(), earlyHints(hints), time.Minute, time.Minute, time.Minute,
		connlimit.FlowControlWindow{}, nil,
		slog.New(slog.DiscardHandler))
	defer s.Shutdown(t.Context(), 0, func() {})
	c, server := net.Pipe()
	defer c.Close()
	s.AddConn(server, new(message.Conn), true)

	var head bytes.Buffer
	for _, f := range [][2]string{{":method", "GET"}, {":scheme", "http"}, {":path", "/"}, {":authority", "a"}} {
		hpack.NewEncoder(&head).WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
	}
	io.WriteString(c, http2.ClientPreface)
	frames := http2.NewFramer(c, c)
	frames.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	frames.WriteSettings()
	for id := uint32(1); id < 2000; id += 2 {
		frames.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: head.Bytes(), EndStream: true,
			EndHeaders: true})
		for begun := false; !begun; {
			f, err := frames.ReadFrame()
			if err != nil {
				t.Fatal(err)
			}
			if h, ok := f.(*http2.MetaHeadersFrame); ok && h.PseudoValue("status") == "103" &&
				len(h.RegularFields()) != len(hints) {
				t.Fatalf("the hints have %v", h.Fields)
			}
			begun = f.Header().StreamID == id
		}
		frames.WriteRSTStream(id, http2.ErrCodeCancel)
	}
}
