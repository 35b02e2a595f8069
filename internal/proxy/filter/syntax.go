package filter

import (
	"net/http"
	"net/url"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// checkSyntax rejects requests that a backend could interpret differently from the proxy, and then returns true.
// Otherwise it stores the normalized path in x.path.
func checkSyntax(x *exchange) bool {
	if x.in.Method == http.MethodConnect || (x.in.Method == http.MethodTrace && x.gateway == nil) {
		return x.reject(model.CauseBadRequest, http.StatusMethodNotAllowed, "This method is not served.")
	}

	if !isValidRequestLine(x.in) || repeatsSingletonHeader(x.in.Header) {
		x.response.CloseConn = true
		return x.reject(model.CauseBadRequest, http.StatusBadRequest,
			"The request line or the host is malformed, or a header such as Authorization appears twice.")
	}

	var err error
	x.path, err = parsePath(x.in.Path)
	if err != nil {
		return x.reject(model.CauseBadRequest, http.StatusBadRequest,
			"The path is ambiguous: NUL, unescaped backslashes and hidden steps to other folders are not served.")
	}
	return false
}

// isValidRequestLine validates the method, query and host as nginx does. Over HTTP/2, these can contain characters such
// as spaces, which would change the meaning of the HTTP/1.1 request line that the backend gets.
func isValidRequestLine(r *message.Request) bool {
	for _, c := range []byte(r.Method) {
		if (c < 'A' || c > 'Z') && c != '-' && c != '_' {
			return false
		}
	}

	for _, c := range []byte(r.Query) {
		if c <= ' ' || c == 0x7f {
			return false
		}
	}

	// Only HTTP/1.0 allows a request without a host.
	if r.Host == "" {
		return r.Protocol == "HTTP/1.0"
	}
	return message.ValidHost(r.Host)
}

// singletonHeaders are the request headers that nginx accepts only once. With two Authorization headers, for example, a
// backend could use the one that was not checked.
var singletonHeaders = message.NewNameSet("Authorization", "Content-Range", "Expect", "If-Match", "If-Modified-Since",
	"If-None-Match", "If-Range", "If-Unmodified-Since", "Proxy-Authorization")

// repeatsSingletonHeader reports whether one of the singletonHeaders appears more than once in h.
func repeatsSingletonHeader(h message.Header) bool {
	for i, field := range h {
		if !singletonHeaders.Has(field.Name) {
			continue
		}
		if _, repeated := h[i+1:].Lookup(field.Name); repeated {
			return true
		}
	}
	return false
}

// parsePath parses a request path. It first percent-encodes the characters that the client should have encoded, and
// leaves existing escapes unchanged.
func parsePath(rawPath string) (table.Path, error) {
	if table.NeedsEscaping(rawPath) {
		if _, err := url.PathUnescape(rawPath); err != nil {
			return table.Path{}, err
		}
		rawPath = table.EscapePath(rawPath)
	}
	return table.ParsePath(rawPath)
}
