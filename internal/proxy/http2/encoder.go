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
	hpack      *hpack.Encoder // writes to block
	block      bytes.Buffer
	fieldCount int // of the fields in the block

	// recent has the fields of the last block. HPACK keeps the strings that it gets, so it needs copies of those in a
	// message, and most responses can use the copies of the one before.
	recent    []message.Field
	numberBuf [20]byte
}

// The limits of encoder.recent.
const (
	maxRecentFields    = 24
	maxRecentFieldSize = 128
)

func (e *encoder) encodeHeader(status int, h message.Header, length int64) []byte {
	e.writeNumberField(":status", int64(status))
	hasDate := status < http.StatusOK
	for _, f := range h {
		hasDate = hasDate || f.Is("Date")
		if isValidResponseField(f) {
			e.writeField(f)
		}
	}

	if length >= 0 && message.HasBody(http.MethodGet, status) {
		e.writeNumberField("content-length", length)
	}
	if !hasDate {
		e.writeField(message.Field{Name: "date", Value: time.Now().UTC().Format(http.TimeFormat)})
	}
	return e.finishBlock()
}

func (e *encoder) encodeTrailer(h message.Header) []byte {
	e.fieldCount = maxRecentFields // the next head has more use for the recent fields
	for _, f := range h {
		if isValidResponseField(f) {
			e.writeField(f)
		}
	}
	return e.finishBlock()
}

// isValidResponseField reports whether a response may have a field. A policy can make it from anything that a client has sent.
func isValidResponseField(f message.Field) bool {
	return httpguts.ValidHeaderFieldName(f.Name) && httpguts.ValidHeaderFieldValue(f.Value) &&
		!message.IsFramingHeader(f.Name) && !connectionHeaders.Has(f.Name)
}

func (e *encoder) writeNumberField(name string, n int64) {
	e.writeField(message.Field{Name: name, Value: message.UnsafeString(strconv.AppendInt(e.numberBuf[:0], n, 10))})
}

func (e *encoder) writeField(f message.Field) {
	copied := new(message.Field)
	if e.fieldCount < maxRecentFields && len(f.Name)+len(f.Value) <= maxRecentFieldSize {
		if e.fieldCount == len(e.recent) {
			e.recent = append(e.recent, message.Field{})
		}
		copied = &e.recent[e.fieldCount]
		e.fieldCount++
	}

	if !copied.Is(f.Name) {
		copied.Name = strings.Clone(strings.ToLower(f.Name))
	}
	if value := textproto.TrimString(f.Value); copied.Value != value {
		copied.Value = strings.Clone(value)
	}
	_ = e.hpack.WriteField(hpack.HeaderField{Name: copied.Name, Value: copied.Value}) // a Buffer takes everything
}

func (e *encoder) finishBlock() []byte {
	block := e.block.Bytes()
	e.block.Reset()
	if e.block.Cap() > headerTableSize {
		e.block = bytes.Buffer{}
	}
	e.fieldCount = 0
	return block
}
