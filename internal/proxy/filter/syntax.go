package filter

import (
	"net/http"
	"net/url"

	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// checkSyntax refuses requests that a backend could read otherwise, and brings the path into its normal form.
func checkSyntax(x *exchange) bool {
	if x.in.Method == http.MethodConnect || (x.in.Method == http.MethodTrace && x.gateway == nil) {
		return x.reject(http.StatusMethodNotAllowed, "This method is not served.")
	}

	if !isValidRequestLine(x.in) || hasDuplicateSingleton(x.in.Header) {
		x.response.CloseConn = true
		return x.reject(http.StatusBadRequest,
			"The request line or the host is malformed, or a header such as Authorization appears twice.")
	}

	var err error
	if x.path, err = parsePath(x.in.Path); err != nil {
		return x.reject(http.StatusBadRequest,
			"The path is ambiguous: NUL, unescaped backslashes and hidden steps to other folders are not served.")
	}
	return false
}

// isValidRequestLine checks the method, the query and the host as nginx does. HTTP/2 can send parts of which a backend would
// read another request line.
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

	if r.Host == "" {
		return r.Protocol == "HTTP/1.0"
	}
	return message.ValidHost(r.Host)
}

// singletonHeaders are the headers that nginx accepts only once. Of two passwords, a backend could take the one that was not
// checked.
var singletonHeaders = message.NewNameSet("Authorization", "Content-Range", "Expect", "If-Match", "If-Modified-Since",
	"If-None-Match", "If-Range", "If-Unmodified-Since", "Proxy-Authorization")

func hasDuplicateSingleton(h message.Header) bool {
	for i, f := range h {
		if singletonHeaders.Has(f.Name) {
			if _, again := h[i+1:].Lookup(f.Name); again {
				return true
			}
		}
	}
	return false
}

// parsePath first adds the escapes that a client has left out, and changes no other.
func parsePath(rawPath string) (table.Path, error) {
	if table.NeedsEscaping(rawPath) {
		if _, err := url.PathUnescape(rawPath); err != nil {
			return table.Path{}, err
		}
		rawPath = table.Escape(rawPath)
	}
	return table.ParsePath(rawPath)
}
