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

// checkAuthFilter applies the ExternalAuth filter of a rule.
func checkAuthFilter(x *exchange, filter *model.AuthFilter) (answered bool) {
	x.authResponseHeader, answered = x.askAuthServer(filter, *x.rule.AuthPool)
	return answered
}

// askAuthServer sends the subrequest of the Gateway API's ExternalAuth filter, as Envoy does. For status 200, it
// returns the header of the response. Any other status below 500 is relayed to the client with its headers and body.
func (x *exchange) askAuthServer(filter *model.AuthFilter, server table.PoolName) (_ message.Header, answered bool) {
	x.removeForgedIdentity(filter)
	req := newAuthFilterRequest(x, filter)
	if filter.MaxBody > 0 && x.in.Body.Stream != nil {
		if err := x.readBodyForAuth(filter.MaxBody); err != nil {
			return nil, x.rejectBody(err)
		}
		req.Body = x.out.Body
	}

	pool := x.routes.Pools.Get(server)
	result, err := pool.Fetch(x.ctx, req, maxDenialBodySize)
	// oauth2-proxy answers its own pages, such as /ping and /robots.txt, with 200 for everyone. So unless it has named a
	// user, ask again in a way that cannot reach those pages.
	if filter.IsOAuth2Proxy && result.Status == http.StatusOK && !slices.ContainsFunc(result.Header, isIdentityHeader) {
		again := newAuthFilterRequest(x, filter)
		again.Body = req.Body
		again.Path = escapeFirstLetter(again.Path)
		result, err = pool.Fetch(x.ctx, again, maxDenialBodySize)
	}

	if err != nil || result.Status >= http.StatusInternalServerError {
		denied := x.denyOnAuthError(result, err)
		return nil, x.reject(denied.cause, denied.status, denied.reason)
	}
	if result.Status == http.StatusOK {
		return result.Header, false
	}

	// Send the denial to the client. If its body was too large or incomplete, omit the body and its Content-Encoding.
	if result.Body == nil {
		result.Header.Del("Content-Encoding")
	}
	x.recordCause(model.CauseDenied)
	x.respondWith(result.Status)
	x.response.Header = result.Header
	x.response.Body = message.BytesBody(result.Body)
	return nil, true
}

// readBodyForAuth reads the request body into x.out.Body, unless an earlier filter has done so. The backend later gets
// the same bytes as the auth server.
func (x *exchange) readBodyForAuth(maxSize int64) error {
	if x.policy.MaxBody > 0 { // the auth server must not get a body that the rule refuses
		maxSize = min(maxSize, x.policy.MaxBody)
	}
	if x.out.Body.Bytes != nil {
		if x.out.Body.Length > maxSize {
			return errBodyTooLarge
		}
		return nil
	}

	body := x.newUpload(x.in.Body.Stream, x.chain.BodyReadTimeout, maxSize)
	content, err := io.ReadAll(body)
	x.bytesReceived = body.closeAndWait()
	x.out.Body = message.BytesBody(content)
	return err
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
	}
}
