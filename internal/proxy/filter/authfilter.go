package filter

import (
	"io"
	"net/http"
	"slices"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// maxDenialBodySize limits the body of an ExternalAuth server's denial, such as a login page.
const maxDenialBodySize = 128 << 10

// checkAuthFilter applies the Gateway API's ExternalAuth filter, as Envoy does. Only status 200 allows the request.
// Any other status below 500 is relayed to the client with its headers and body.
func checkAuthFilter(x *exchange, filter *model.AuthFilter) (answered bool) {
	// If the auth server is to see the body, read it into memory. The backend later gets the same bytes.
	if filter.MaxBody > 0 && x.in.Body.Stream != nil {
		maxSize := filter.MaxBody
		if x.policy.MaxBody > 0 { // no later filter checks the size of a body that is already in memory
			maxSize = min(maxSize, x.policy.MaxBody)
		}

		body := x.newUpload(x.in.Body.Stream, x.chain.BodyReadTimeout, maxSize)
		content, err := io.ReadAll(body)
		x.bytesReceived = body.closeAndWait()
		x.out.Body = message.BytesBody(content)
		if err != nil {
			return x.rejectBody(err)
		}
	}

	req := newAuthFilterRequest(x, filter)
	pool := x.routes.Pools.Get(*x.rule.AuthPool)
	result, err := pool.Fetch(x.ctx, req, maxDenialBodySize)
	if err != nil || result.Status >= http.StatusInternalServerError {
		denied := x.denyOnAuthError(result, err)
		return x.reject(denied.cause, denied.status, denied.reason)
	}
	if result.Status == http.StatusOK {
		x.authResponseHeader = result.Header
		return false
	}

	// Send the denial to the client. If its body was too large or incomplete, omit the body and its Content-Encoding.
	if result.Body == nil {
		result.Header.Del("Content-Encoding")
	}
	x.recordCause(model.CauseDenied)
	x.respondWith(result.Status)
	x.response.Header = result.Header
	x.response.Body = message.BytesBody(result.Body)
	return true
}

// newAuthFilterRequest builds the subrequest for an ExternalAuth server, with only the headers that the filter allows.
func newAuthFilterRequest(x *exchange, filter *model.AuthFilter) *message.Request {
	header := x.appendUpstreamHeaders(nil)
	if filter.AfterHeaderFilter {
		x.modifyHeader(&header, x.policy.RequestHeaders)
	}
	x.copyProxyAuthorization(&header)
	header = slices.DeleteFunc(header, func(field message.Field) bool {
		return !slices.ContainsFunc(filter.Headers, field.Is) && !field.Is(loopTokenHeader)
	})

	// Send the normalized host that was used for routing, so that "ADMIN.example.com." cannot bypass the server's rules.
	host := table.NormalizeHost(x.in.Host)
	if _, port := model.SplitHost(x.in.Host); port != "" {
		host += ":" + port
	}

	return &message.Request{
		Method: x.in.Method,
		Host:   host,
		Path:   filter.PathPrefix + x.path.Escaped,
		Query:  x.in.Query,
		Header: header,
		Body:   x.out.Body,
	}
}
