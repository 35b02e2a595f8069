package filter

import (
	"net/http"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
)

// redirectToAppRoot redirects requests for "/" to the path in the app-root annotation.
func redirectToAppRoot(x *exchange) bool {
	if x.policy.AppRoot == "" || x.path.Normalized != "/" {
		return false
	}

	scheme := x.scheme
	host := x.host
	if x.nginxClass != nil { // ingress-nginx ignores X-Forwarded-Host for this redirect
		scheme = x.variableValue("scheme")
		host = x.in.Host
	}
	return x.redirect(http.StatusFound, scheme+"://"+host+x.policy.AppRoot)
}

// statusNoResponse is nginx's pseudo status for closing the connection without a response.
const statusNoResponse = 444

// serveDirectResponse serves the redirect or static response of a rule that does not forward to a backend.
func serveDirectResponse(x *exchange) bool {
	// Run the checks now, although they normally come later: a route's redirect is only for admitted requests.
	if x.policy.Redirect != nil {
		if enforceRateLimits(x) || checkAccess(x) || checkBodySize(x) {
			return true
		}
		return x.applyRedirect(x.policy.Redirect)
	}

	static := x.policy.StaticResponse
	switch {
	case static == nil || static.AfterAccessControl: // choosePool sends an AfterAccessControl response
		return false
	case static.Status == statusNoResponse:
		return x.dropConnection(model.CauseConfigured, static.Status)
	case static.TrimSlash:
		location := x.expandRedirectURL(static.Location)
		return x.redirect(static.Status, strings.TrimSuffix(location, "/"))
	case len(static.Location) > 0:
		return x.redirect(static.Status, x.expandRedirectURL(static.Location))
	}

	x.respondWith(static.Status)
	x.response.Header.Add("Content-Type", "text/html")
	x.response.Body = message.BytesBody([]byte(x.expandTemplate(static.Body)))
	return true
}

// applyRedirect redirects to the request's own URL, after replacing the parts that the route's redirect filter sets.
func (x *exchange) applyRedirect(redirect *model.Redirect) bool {
	host, _ := model.SplitHost(x.host)
	location := x.rule.RedirectURL(redirect, x.scheme, host, x.port, x.path) + x.in.Query
	return x.redirect(redirect.Status, location)
}

// redirectToHTTPS redirects plain HTTP requests if the rule requires HTTPS.
func redirectToHTTPS(x *exchange) bool {
	return x.scheme == "http" && x.requireHTTPS && x.respondWithHTTPSRedirect()
}

// respondWithHTTPSRedirect redirects to the request's own URL with HTTPS. It always returns true.
func (x *exchange) respondWithHTTPSRedirect() bool {
	host, _ := model.SplitHost(x.host)
	if x.chain.Ports.HTTPS != route.DefaultPorts.HTTPS || x.policy.ProxyOptions.PortInRedirects {
		host += ":" + x.chain.httpsPort
	}
	uri := x.policy.ProxyOptions.URIAfterRedirect(x.requestURI())
	return x.redirect(x.nginxClass.RedirectCode(), "https://"+host+uri)
}
