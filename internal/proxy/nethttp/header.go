package nethttp

import (
	"net/http"
	"strings"

	"minato/internal/proxy/message"
)

// appendHeader appends the fields of net/http. Only those of the same name have an order.
func appendHeader(to message.Header, from http.Header) message.Header {
	for name, values := range from {
		for _, value := range values {
			to.Add(name, value)
		}
	}
	return to
}

// copyHeader adds fields to a header of net/http, without those of the framing. It copies their strings, because HTTP/2
// keeps them to compress later headers.
func copyHeader(to http.Header, from message.Header) {
	size := 0
	for _, f := range from {
		size += len(f.Name) + len(f.Value)
	}

	var text strings.Builder // one allocation for all
	text.Grow(size)
	own := func(s string) string {
		text.WriteString(s)
		return text.String()[text.Len()-len(s):]
	}

	values := make([]string, len(from))
	for i, f := range from {
		if message.IsFramingHeader(f.Name) {
			continue
		}
		name := http.CanonicalHeaderKey(own(f.Name))
		values[i] = own(f.Value)
		if have := to[name]; have != nil {
			to[name] = append(have, values[i])
		} else {
			to[name] = values[i : i+1 : i+1]
		}
	}
}

// markRepeatable tells a Transport whether it may send a PUT or a POST again if a kept connection ends. It does so if
// the header has one of these names in the usual case, even without a value. Any client can send them.
func markRepeatable(h http.Header, repeatable bool) {
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		switch values, has := h[name]; {
		case repeatable && !has:
			h[name] = nil // is not sent
		case !repeatable && has:
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
}

// spellWebSocket gives the headers of a WebSocket the names that RFC 6455 writes. Case has no meaning in names of
// headers, but some programs only know these.
func spellWebSocket(h http.Header) {
	for _, part := range []string{"Accept", "Extensions", "Key", "Protocol", "Version"} {
		if values := h["Sec-Websocket-"+part]; len(values) > 0 {
			delete(h, "Sec-Websocket-"+part)
			h["Sec-WebSocket-"+part] = values
		}
	}
}
