package filter

import (
	"cmp"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// rerunSnippets repeats the look-up if snippets have run before the client was known. Only the host's class gives
// the client's address and the headers that count, and only the host verifies its certificate. As in ingress-nginx,
// snippets never see a forwarded scheme or host.
func (x *exchange) rerunSnippets(q table.Request, found table.Result) table.Result {
	before := x.origin
	x.applyProxyConfig(found.SnippetRule.Controller)
	addr := x.clientAddr
	client := x.clientIP
	x.origin = before
	if addr != before.clientAddr || x.certVerdict != nil || (x.nginxClass != nil && x.nginxClass.TrustedProxies.AllowUnderscores) {
		x.clientAddr = addr
		x.clientIP = client
		found = x.routes.Plan.Lookup(q, x.variableFunc)
		x.origin = before
	}
	return found
}

// applyInputHeaders changes the header of the request itself, so that access control and variables see the new values.
func applyInputHeaders(x *exchange) bool {
	if s := x.policy.Snippet; s != nil {
		for _, change := range s.InputHeaders {
			if x.in.Header.HasToken("Connection", change.Name) { // the client would have the new value removed
				x.in.Header.Del("Connection")
			}
			setOrDeleteMatching(&x.in.Header, change.Name, x.expandTemplate(change.Value))
		}
	}
	return false
}

// removeForwardedHeaders leaves the header for the server of a proxy_pass as nginx has it by default, but without what the
// client says of itself.
func (x *exchange) removeForwardedHeaders() {
	h := &x.out.Header
	*h = slices.DeleteFunc(*h, func(f message.Field) bool { return proxyManagedHeaders.Has(f.Name) && !f.Is(passesHeader) })
	setOrDeleteMatching(h, "X-Forwarded-*", "")
	setOrDeleteHeader(h, "X-Request-ID", x.in.Header.Get("X-Request-ID"))
}

// setOrDeleteMatching sets a field, or removes it if the value is empty. A name that ends with "*" is a beginning of names.
func setOrDeleteMatching(h *message.Header, name, value string) {
	if start, wildcard := strings.CutSuffix(name, "*"); wildcard {
		*h = slices.DeleteFunc(*h, func(f message.Field) bool {
			return len(f.Name) >= len(start) && strings.EqualFold(f.Name[:len(start)], start) && !message.IsFramingHeader(f.Name)
		})
	} else {
		setOrDeleteHeader(h, name, value)
	}
}

// contentTypeByExtension are the types that nginx gives its own answers by the path, as far as people use them.
var contentTypeByExtension = map[string]string{
	".txt":  "text/plain",
	".json": "application/json",
	".xml":  "text/xml",
	".html": "text/html",
	".js":   "application/javascript",
	".css":  "text/css",
}

// prepareSnippetResponse removes the headers of a backend that a snippet hides, and gives the text of a "return" its type.
func (x *exchange) prepareSnippetResponse(s *model.Snippet) {
	h := &x.response.Header
	if x.source == fromBackend {
		for _, name := range s.HiddenHeaders {
			h.Del(name)
		}
	}

	a := x.policy.StaticResponse
	if x.source != fromPolicy || a == nil || len(a.Location) > 0 {
		return
	}

	kind := cmp.Or(contentTypeByExtension[strings.ToLower(path.Ext(x.variableValue("uri")))], s.DefaultType)
	switch {
	case a.Status == http.StatusNoContent:
		h.Del("Content-Type")
	case kind != "" && (a.Status < http.StatusBadRequest || a.Body.String() != ""):
		h.Set("Content-Type", kind)
	}
}

// applyResponseHeaders applies the headers of a policy with their values. As in nginx, add_header comes last, wherever it is
// written.
func (x *exchange) applyResponseHeaders(values []string) {
	h := &x.response.Header
	status := x.response.Status
	all := x.policy.ResponseHeaders
	for i, header := range all {
		if !header.Add && (header.Match == nil || x.responseMatches(header.Match)) {
			setOrDeleteMatching(h, header.Name, values[i])
		}
	}

	if s := x.policy.Snippet; s != nil && s.Expires != nil && !s.Expires.Off && isSuccessOrRedirect(status) {
		control := "no-cache"
		if s.Expires.Seconds >= 0 {
			control = "max-age=" + strconv.Itoa(s.Expires.Seconds)
		}
		at := time.Now().Add(time.Duration(s.Expires.Seconds) * time.Second)
		h.Set("Expires", cmp.Or(s.Expires.Date, at.UTC().Format(http.TimeFormat)))
		h.Set("Cache-Control", control)
	}

	for i, header := range all {
		if header.Add && values[i] != "" && (header.Always || isSuccessOrRedirect(status)) {
			h.Add(header.Name, values[i])
		}
	}
}

func (x *exchange) responseMatches(m *model.ResponseMatch) bool {
	kind, _, _ := strings.Cut(x.response.Header.Get("Content-Type"), ";")
	return (len(m.Statuses) == 0 || slices.Contains(m.Statuses, x.response.Status)) &&
		(len(m.Types) == 0 || slices.Contains(m.Types, strings.ToLower(strings.TrimSpace(kind))))
}
