package http1

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/proxy/message"
)

// script is a connection in memory. The other side sends a text in pieces, and then ends.
type script struct {
	net.Conn
	text    string
	pieces  []byte // their sizes, which are repeated; 0 stands for all that is left
	end     error  // nil: io.EOF
	reads   int
	offset  int
	written bytes.Buffer
}

func (s *script) Read(p []byte) (int, error) {
	if s.offset == len(s.text) {
		return 0, cmp.Or(s.end, io.EOF)
	}
	if len(s.pieces) > 0 {
		p = p[:min(len(p), cmp.Or(int(s.pieces[s.reads%len(s.pieces)]), len(p)))]
	}
	n := copy(p, s.text[s.offset:])
	s.reads, s.offset = s.reads+1, s.offset+n
	return n, nil
}

func (s *script) Write(p []byte) (int, error)     { return s.written.Write(p) }
func (s *script) Close() error                    { return nil }
func (s *script) SetReadDeadline(time.Time) error { return nil }

type handlerFunc func(*message.Request, message.Responder)

func (f handlerFunc) Serve(_ context.Context, r *message.Request, w message.Responder) { f(r, w) }

// failingLog fails the test, because the server only logs a panic.
type failingLog struct{ t *testing.T }

func (l failingLog) Write(p []byte) (int, error) {
	l.t.Errorf("%s", p)
	return len(p), nil
}

func newServer(t *testing.T, h handlerFunc) *Server {
	return &Server{Handler: h, IOTimeout: wait, IdleTimeout: 2 * wait,
		Log: slog.New(slog.NewTextHandler(failingLog{t}, nil))}
}

// reference is the input of net/http's parsers, with its position.
type reference struct {
	*bufio.Reader
	source *script
}

func newReference(text string, end error) reference {
	source := &script{text: text, end: end}
	// for any trailer
	return reference{bufio.NewReaderSize(source, min(len(text), 2*maxTrailerBytes)+maxChunkLineBytes), source}
}

func (r reference) offset() int  { return r.source.offset - r.Buffered() }
func (r reference) rest() string { return r.source.text[r.offset():] }

// toMap copies a header.
func toMap(h message.Header) http.Header {
	m := http.Header{}
	for _, f := range h.Clone() {
		m.Add(f.Name, f.Value)
	}
	return m
}

// sameFields compares two headers but for some names. It allows for the Cache-Control that net/http makes of Pragma.
func sameFields(a, b http.Header, ignored ...string) bool {
	without := func(h http.Header) http.Header {
		h = maps.Clone(h)
		maps.DeleteFunc(h, func(name string, values []string) bool {
			return values == nil || name == "Cache-Control" && slices.Equal(values, []string{"no-cache"}) ||
				slices.ContainsFunc(ignored, func(s string) bool { return strings.EqualFold(s, name) })
		})
		return h
	}
	return maps.EqualFunc(without(a), without(b), slices.Equal)
}
