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

// rerunSnippetsIfNeeded repeats the route lookup, which also runs the nginx snippets. The first lookup ran before the
// host's settings were known. So its snippets could not see the forwarded client address, the client certificate, or
// headers with underscores. As in ingress-nginx, snippets never see a forwarded scheme or host.
func (x *exchange) rerunSnippetsIfNeeded(req table.Request, result table.Result) table.Result {
	// Get the forwarded client address without changing the request yet.
	original := x.origin
	x.applyProxyConfig(result.SnippetRule.ProxyConfig)
	forwarded := x.origin
	x.origin = original

	// Keep the first result if a second lookup would get the same input.
	allowsUnderscores := x.nginxClass != nil && x.nginxClass.TrustedProxies.AllowUnderscores
	if forwarded.clientAddr == original.clientAddr && x.certVerdict == nil && !allowsUnderscores {
		return result
	}

	// Look up again with the forwarded client address, but with the original scheme and host.
	x.clientAddr = forwarded.clientAddr
	x.clientIP = forwarded.clientIP
	result = x.routes.Plan.Lookup(req, x.variableFunc)
	x.origin = original
	return result
}

// applySnippetRequestHeaders applies a snippet's header changes to the incoming request itself, so that access control
// and variables see the new values.
func applySnippetRequestHeaders(x *exchange) bool {
	if x.policy.Snippet == nil && len(x.guards) == 0 {
		return false
	}
	if !x.checkAllRules(changesRequestHeaders) {
		return false
	}

	x.recordAdmission()
	return x.checkAllRules(applyRuleSnippetRequestHeaders)
}

func changesRequestHeaders(x *exchange) bool {
	return x.policy.Snippet != nil && len(x.policy.Snippet.InputHeaders) > 0
}

func applyRuleSnippetRequestHeaders(x *exchange) bool {
	snippet := x.policy.Snippet
	if snippet == nil {
		return false
	}

	for _, change := range snippet.InputHeaders {
		// Do not let the client remove the new value by declaring the header hop-by-hop.
		if x.in.Header.HasToken("Connection", change.Name) {
			x.in.Header.Del("Connection")
		}
		setOrDeleteHeaderPattern(&x.in.Header, change.Name, x.expandTemplate(change.Value))
	}
	return false
}

// removeForwardedHeaders removes the forwarding headers from the backend request, because nginx sends none to the
// target of a snippet's proxy_pass by default. Unlike nginx, it also removes those that the client sent.
func (x *exchange) removeForwardedHeaders() {
	h := &x.out.Header
	*h = slices.DeleteFunc(*h, func(f message.Field) bool {
		return proxyManagedHeaders.Has(f.Name) && !f.Is(loopTokenHeader)
	})
	setOrDeleteHeaderPattern(h, "X-Forwarded-*", "")
	setOrDeleteHeader(h, "X-Request-ID", x.in.Header.Get("X-Request-ID"))
}

// setOrDeleteHeaderPattern is like setOrDeleteHeader, but a name that ends in "*" deletes all headers with that prefix,
// except for framing headers.
func setOrDeleteHeaderPattern(h *message.Header, name, value string) {
	prefix, isWildcard := strings.CutSuffix(name, "*")
	if !isWildcard {
		setOrDeleteHeader(h, name, value)
		return
	}

	*h = slices.DeleteFunc(*h, func(f message.Field) bool {
		hasPrefix := len(f.Name) >= len(prefix) && strings.EqualFold(f.Name[:len(prefix)], prefix)
		return hasPrefix && !message.IsFramingHeader(f.Name)
	})
}

// contentTypeByExtension is the commonly used subset of nginx's MIME types. nginx picks the Content-Type of a "return"
// by the extension of the request path.
var contentTypeByExtension = map[string]string{
	".txt":  "text/plain",
	".json": "application/json",
	".xml":  "text/xml",
	".html": "text/html",
	".js":   "application/javascript",
	".css":  "text/css",
}

// prepareSnippetResponse removes the backend headers that a snippet hides, and sets the Content-Type for the body of a
// "return" directive.
func (x *exchange) prepareSnippetResponse(snippet *model.Snippet) {
	h := &x.response.Header
	if x.responseSource == fromBackend {
		for _, name := range snippet.HiddenHeaders {
			h.Del(name)
		}
	}

	// The rest applies only to a "return" that is not a redirect.
	static := x.policy.StaticResponse
	if x.responseSource != fromPolicy || static == nil || len(static.Location) > 0 {
		return
	}

	extension := strings.ToLower(path.Ext(x.variableValue("uri")))
	contentType := cmp.Or(contentTypeByExtension[extension], snippet.DefaultType)
	switch {
	case static.Status == http.StatusNoContent:
		h.Del("Content-Type")
	// Leave the type alone for an error status without a body.
	case contentType != "" && (static.Status < http.StatusBadRequest || static.Body.String() != ""):
		h.Set("Content-Type", contentType)
	}
}

// applyResponseHeaders applies x.policy.ResponseHeaders to the response. values[i] is the value of the ith header, with
// its variables expanded. As in nginx, add_header is applied last, regardless of its position in the snippet.
func (x *exchange) applyResponseHeaders(values []string) {
	h := &x.response.Header
	succeeded := isSuccessOrRedirect(x.response.Status)

	// First apply the headers that replace or delete existing ones.
	for i, header := range x.policy.ResponseHeaders {
		if !header.Add && (header.Match == nil || x.responseMatches(header.Match)) {
			setOrDeleteHeaderPattern(h, header.Name, values[i])
		}
	}

	// Then apply nginx's "expires" directive. A negative time forbids caching.
	snippet := x.policy.Snippet
	if succeeded && snippet != nil && snippet.Expires != nil && !snippet.Expires.Off {
		expires := snippet.Expires
		cacheControl := "no-cache"
		if expires.Seconds >= 0 {
			cacheControl = "max-age=" + strconv.Itoa(expires.Seconds)
		}
		expiresAt := time.Now().Add(time.Duration(expires.Seconds) * time.Second)
		h.Set("Expires", cmp.Or(expires.Date, expiresAt.UTC().Format(http.TimeFormat)))
		h.Set("Cache-Control", cacheControl)
	}

	for i, header := range x.policy.ResponseHeaders {
		if header.Add && values[i] != "" && (header.Always || succeeded) {
			h.Add(header.Name, values[i])
		}
	}
}

// responseMatches reports whether the response has one of the statuses and one of the content types in match. An empty
// list matches everything.
func (x *exchange) responseMatches(match *model.ResponseMatch) bool {
	if len(match.Statuses) > 0 && !slices.Contains(match.Statuses, x.response.Status) {
		return false
	}
	if len(match.Types) == 0 {
		return true
	}

	mediaType, _, _ := strings.Cut(x.response.Header.Get("Content-Type"), ";")
	return slices.Contains(match.Types, strings.ToLower(strings.TrimSpace(mediaType)))
}
