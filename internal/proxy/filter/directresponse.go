package filter

import (
	"net/http"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
)

// redirectRoot sends requests for "/" to the application's root.
func redirectRoot(x *exchange) bool {
	if x.policy.AppRoot == "" || x.path.Normalized != "/" {
		return false
	}
	scheme, host := x.scheme, x.host
	if x.class != nil { // ingress-nginx does not ask a proxy in front here
		scheme = x.value("scheme")
		host = x.in.Host
	}
	return x.redirect(http.StatusFound, scheme+"://"+host+x.policy.AppRoot)
}

// closeSilently is nginx's status for closing the connection without an answer.
const closeSilently = 444

// giveAnswer gives the answer that a rule has in the place of backends.
func giveAnswer(x *exchange) bool {
	a := x.policy.StaticResponse
	switch {
	case x.policy.Redirect != nil:
		return checkAccess(x) || x.redirectAs(x.policy.Redirect)
	case a == nil || a.AfterAccessControl:
		return false
	case a.Status == closeSilently:
		return x.drop(a.Status)
	case a.TrimSlash:
		return x.redirect(a.Status, strings.TrimSuffix(x.address(a.Location), "/"))
	case len(a.Location) > 0:
		return x.redirect(a.Status, x.address(a.Location))
	}

	x.answer(a.Status)
	x.response.Header.Add("Content-Type", "text/html")
	x.response.Body = message.BytesBody([]byte(x.expand(a.Body)))
	return true
}

// redirectAs answers with the address of the request, changed as a route wants it.
func (x *exchange) redirectAs(r *model.Redirect) bool {
	host, _ := model.SplitHost(x.host)
	return x.redirect(r.Status, x.rule.RedirectURL(r, x.scheme, host, x.port, x.path)+x.in.Query)
}

// redirectToHTTPS answers requests without TLS for rules that want it.
func redirectToHTTPS(x *exchange) bool {
	if x.scheme != "http" || !x.onlyHTTPS {
		return false
	}
	host, _ := model.SplitHost(x.host)
	if x.chain.Ports.HTTPS != route.DefaultPorts.HTTPS || x.policy.ProxyOptions.PortInRedirects {
		host += ":" + x.chain.httpsPort
	}
	return x.redirect(x.class.RedirectCode(), "https://"+host+x.policy.ProxyOptions.URIAfterRedirect(x.uri()))
}
