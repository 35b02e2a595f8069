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
		return x.refuse(http.StatusMethodNotAllowed, "This method is not served.")
	}

	if !validLine(x.in) || repeats(x.in.Header) {
		x.response.CloseConn = true
		return x.refuse(http.StatusBadRequest,
			"The request line or the host is malformed, or a header such as Authorization appears twice.")
	}

	var err error
	if x.path, err = parsePath(x.in.Path); err != nil {
		return x.refuse(http.StatusBadRequest,
			"The path is ambiguous: NUL, unescaped backslashes and hidden steps to other folders are not served.")
	}
	return false
}

// validLine checks the method, the query and the host as nginx does. HTTP/2 can send parts of which a backend would
// read another request line.
func validLine(r *message.Request) bool {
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

// single are the headers that nginx accepts only once. Of two passwords, a backend could take the one that was not
// checked.
var single = message.NewNameSet("Authorization", "Content-Range", "Expect", "If-Match", "If-Modified-Since",
	"If-None-Match", "If-Range", "If-Unmodified-Since", "Proxy-Authorization")

func repeats(h message.Header) bool {
	for i, f := range h {
		if single.Has(f.Name) {
			if _, again := h[i+1:].Lookup(f.Name); again {
				return true
			}
		}
	}
	return false
}

// parsePath first adds the escapes that a client has left out, and changes no other.
func parsePath(written string) (table.Path, error) {
	if table.NeedsEscaping(written) {
		if _, err := url.PathUnescape(written); err != nil {
			return table.Path{}, err
		}
		written = table.Escape(written)
	}
	return table.ParsePath(written)
}
