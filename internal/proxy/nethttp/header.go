package nethttp

import (
	"net/http"
	"strings"

	"minato/internal/proxy/message"
)

// appendHeader appends the fields of net/http. Only those of the same name have an order.
func appendHeader(dst message.Header, src http.Header) message.Header {
	for name, values := range src {
		for _, value := range values {
			dst.Add(name, value)
		}
	}
	return dst
}

// copyHeader adds fields to a header of net/http, without those of the framing. It copies their strings, because HTTP/2
// keeps them to compress later headers.
func copyHeader(dst http.Header, src message.Header) {
	size := 0
	for _, f := range src {
		size += len(f.Name) + len(f.Value)
	}

	var text strings.Builder // one allocation for all
	text.Grow(size)
	clone := func(s string) string {
		text.WriteString(s)
		return text.String()[text.Len()-len(s):]
	}

	values := make([]string, len(src))
	for i, f := range src {
		if message.IsFramingHeader(f.Name) {
			continue
		}
		name := http.CanonicalHeaderKey(clone(f.Name))
		values[i] = clone(f.Value)
		if existing := dst[name]; existing != nil {
			dst[name] = append(existing, values[i])
		} else {
			dst[name] = values[i : i+1 : i+1]
		}
	}
}

// markReplayable tells a Transport whether it may send a PUT or a POST again if a kept connection ends. It does so if
// the header has one of these names in the usual case, even without a value. Any client can send them.
func markReplayable(h http.Header, replayable bool) {
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		switch values, has := h[name]; {
		case replayable && !has:
			h[name] = nil // is not sent
		case !replayable && has:
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
}

// fixWebSocketHeaderCase gives the headers of a WebSocket the names that RFC 6455 writes. Case has no meaning in names of
// headers, but some programs only know these.
func fixWebSocketHeaderCase(h http.Header) {
	for _, part := range []string{"Accept", "Extensions", "Key", "Protocol", "Version"} {
		if values := h["Sec-Websocket-"+part]; len(values) > 0 {
			delete(h, "Sec-Websocket-"+part)
			h["Sec-WebSocket-"+part] = values
		}
	}
}
