package http2

import (
	"bytes"
	"net/http"
	"net/textproto"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
)

// encoder makes the header blocks of a connection, which must be sent in that order. Each is valid until the next one.
type encoder struct {
	hpack *hpack.Encoder // writes to block
	block bytes.Buffer
	count int // of the fields in the block

	// recent has the fields of the last block. HPACK keeps the strings that it gets, so it needs copies of those in a
	// message, and most responses can use the copies of the one before.
	recent []message.Field
	number [20]byte
}

// The limits of encoder.recent.
const (
	maxRecent     = 24
	maxRecentSize = 128
)

func (e *encoder) head(status int, h message.Header, length int64) []byte {
	e.addNumber(":status", int64(status))
	dated := status < http.StatusOK
	for _, f := range h {
		dated = dated || f.Is("Date")
		if allowed(f) {
			e.add(f)
		}
	}

	if length >= 0 && message.HasBody(http.MethodGet, status) {
		e.addNumber("content-length", length)
	}
	if !dated {
		e.add(message.Field{Name: "date", Value: time.Now().UTC().Format(http.TimeFormat)})
	}
	return e.end()
}

func (e *encoder) trailer(h message.Header) []byte {
	e.count = maxRecent // the next head has more use for the recent fields
	for _, f := range h {
		if allowed(f) {
			e.add(f)
		}
	}
	return e.end()
}

// allowed reports whether a response may have a field. A policy can make it from anything that a client has sent.
func allowed(f message.Field) bool {
	return httpguts.ValidHeaderFieldName(f.Name) && httpguts.ValidHeaderFieldValue(f.Value) &&
		!message.IsFramingHeader(f.Name) && !ofConnection.Has(f.Name)
}

func (e *encoder) addNumber(name string, n int64) {
	e.add(message.Field{Name: name, Value: message.UnsafeString(strconv.AppendInt(e.number[:0], n, 10))})
}

func (e *encoder) add(f message.Field) {
	own := new(message.Field)
	if e.count < maxRecent && len(f.Name)+len(f.Value) <= maxRecentSize {
		if e.count == len(e.recent) {
			e.recent = append(e.recent, message.Field{})
		}
		own = &e.recent[e.count]
		e.count++
	}

	if !own.Is(f.Name) {
		own.Name = strings.Clone(strings.ToLower(f.Name))
	}
	if value := textproto.TrimString(f.Value); own.Value != value {
		own.Value = strings.Clone(value)
	}
	_ = e.hpack.WriteField(hpack.HeaderField{Name: own.Name, Value: own.Value}) // a Buffer takes everything
}

func (e *encoder) end() []byte {
	block := e.block.Bytes()
	e.block.Reset()
	if e.block.Cap() > headerTable {
		e.block = bytes.Buffer{}
	}
	e.count = 0
	return block
}
