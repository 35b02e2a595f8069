package nethttp

import (
	"net/http"
	"strings"

	"minato/internal/proxy/message"
)

// appendHeader appends the fields of src to dst. Their order is preserved only among fields of the same name.
func appendHeader(dst message.Header, src http.Header) message.Header {
	for name, values := range src {
		for _, value := range values {
			dst.Add(name, value)
		}
	}
	return dst
}

// copyHeader adds the fields of src to dst, except for framing headers. It copies the strings, because HTTP/2 retains
// them to compress later headers.
func copyHeader(dst http.Header, src message.Header) {
	size := 0
	for _, f := range src {
		size += len(f.Name) + len(f.Value)
	}

	var text strings.Builder // one allocation for all strings
	text.Grow(size)
	clone := func(s string) string {
		text.WriteString(s)
		return text.String()[text.Len()-len(s):]
	}

	// All single-value slices share this array. Their capacity is 1, so that an append cannot overwrite a neighbor.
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

// markReplayable controls whether http.Transport resends a PUT or POST after a reused connection fails. The Transport
// does so if the header map has an Idempotency-Key entry. To enable that, markReplayable adds an empty entry. To
// prevent it, markReplayable lower-cases the name of the client's entry, which the Transport then does not find.
func markReplayable(h http.Header, replayable bool) {
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		values, present := h[name]
		switch {
		case replayable && !present:
			h[name] = nil // a nil value is not sent
		case !replayable && present:
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
}

// fixWebSocketHeaderCase spells the Sec-WebSocket headers as RFC 6455 does. Header names are case-insensitive, but some
// implementations recognize only this spelling.
func fixWebSocketHeaderCase(h http.Header) {
	for _, part := range []string{"Accept", "Extensions", "Key", "Protocol", "Version"} {
		if values := h["Sec-Websocket-"+part]; len(values) > 0 {
			delete(h, "Sec-Websocket-"+part)
			h["Sec-WebSocket-"+part] = values
		}
	}
}
