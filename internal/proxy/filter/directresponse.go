package filter

import (
	"net/http"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
)

// redirectToAppRoot sends requests for "/" to the application's root.
func redirectToAppRoot(x *exchange) bool {
	if x.policy.AppRoot == "" || x.path.Normalized != "/" {
		return false
	}
	scheme, host := x.scheme, x.host
	if x.nginxClass != nil { // ingress-nginx does not ask a proxy in front here
		scheme = x.variableValue("scheme")
		host = x.in.Host
	}
	return x.redirect(http.StatusFound, scheme+"://"+host+x.policy.AppRoot)
}

// statusNoResponse is nginx's status for closing the connection without an answer.
const statusNoResponse = 444

// serveDirectResponse gives the answer that a rule has in the place of backends.
func serveDirectResponse(x *exchange) bool {
	static := x.policy.StaticResponse
	switch {
	case x.policy.Redirect != nil:
		return checkAccess(x) || x.applyRedirect(x.policy.Redirect)
	case static == nil || static.AfterAccessControl:
		return false
	case static.Status == statusNoResponse:
		return x.dropConnection(static.Status)
	case static.TrimSlash:
		return x.redirect(static.Status, strings.TrimSuffix(x.expandRedirectURL(static.Location), "/"))
	case len(static.Location) > 0:
		return x.redirect(static.Status, x.expandRedirectURL(static.Location))
	}

	x.respondWith(static.Status)
	x.response.Header.Add("Content-Type", "text/html")
	x.response.Body = message.BytesBody([]byte(x.expandTemplate(static.Body)))
	return true
}

// applyRedirect answers with the address of the request, changed as a route wants it.
func (x *exchange) applyRedirect(r *model.Redirect) bool {
	host, _ := model.SplitHost(x.host)
	return x.redirect(r.Status, x.rule.RedirectURL(r, x.scheme, host, x.port, x.path)+x.in.Query)
}

// redirectToHTTPS answers requests without TLS for rules that want it.
func redirectToHTTPS(x *exchange) bool {
	if x.scheme != "http" || !x.requireHTTPS {
		return false
	}
	host, _ := model.SplitHost(x.host)
	if x.chain.Ports.HTTPS != route.DefaultPorts.HTTPS || x.policy.ProxyOptions.PortInRedirects {
		host += ":" + x.chain.httpsPort
	}
	return x.redirect(x.nginxClass.RedirectCode(), "https://"+host+x.policy.ProxyOptions.URIAfterRedirect(x.requestURI()))
}
