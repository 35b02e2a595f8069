package filter

import (
	"io"
	"net/http"
	"slices"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// maxDenialBodySize bounds the body with which the server of ExternalAuth refuses a request, such as a page for the login.
const maxDenialBodySize = 128 << 10

// checkAuthFilter asks the server of the filter ExternalAuth, as Envoy does. Only status 200 lets the request in. The
// client gets any other answer that is no failure of the server.
func checkAuthFilter(x *exchange, f *model.AuthFilter) (answered bool) {
	if f.MaxBody > 0 && x.in.Body.Stream != nil {
		from := &upload{Stream: x.in.Body.Stream, client: x.responder, readTimeout: x.chain.BodyReadTimeout, maxSize: f.MaxBody}
		content, err := io.ReadAll(from)
		x.bytesReceived, x.out.Body = from.closeAndWait(), message.BytesBody(content)
		if err != nil {
			return x.rejectBody(err)
		}
	}

	h := x.appendForwardedHeader(nil)
	if f.AfterHeaderFilter {
		x.modifyHeader(&h, x.policy.RequestHeaders)
	}

	x.copyProxyAuthorization(&h)
	h = slices.DeleteFunc(h, func(field message.Field) bool {
		return !slices.ContainsFunc(f.Headers, field.Is) && !field.Is(passesHeader)
	})

	// The server gets the host by which the rule was found: "ADMIN.example.com." must not escape its rules.
	host := table.NormalizeHost(x.in.Host)
	if _, port := model.SplitHost(x.in.Host); port != "" {
		host += ":" + port
	}

	r := &message.Request{
		Method: x.in.Method,
		Host:   host,
		Path:   f.Prefix + x.path.Escaped,
		Query:  x.in.Query,
		Header: h,
		Body:   x.out.Body,
	}

	answer, err := x.routes.Pools.Get(*x.rule.AuthPool).Fetch(x.ctx, r, maxDenialBodySize)
	switch {
	case err != nil || answer.Status >= http.StatusInternalServerError:
		d := x.denyOnAuthError(answer, err)
		return x.reject(d.status, d.reason)
	case answer.Status == http.StatusOK:
		x.authHeader = answer.Header
		return false
	case answer.Body == nil:
		answer.Header.Del("Content-Encoding")
	}

	x.respondWith(answer.Status)
	x.response.Header, x.response.Body = answer.Header, message.BytesBody(answer.Body)
	return true
}
