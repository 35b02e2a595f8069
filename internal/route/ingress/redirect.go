package ingress

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// redirectToHost turns the rule into a from-to-www-redirect. In a class taken over from ingress-nginx, the redirect
// always includes the port and drops a trailing slash, as it did there.
func (r *ruleBuilder) redirectToHost(host string) {
	class := r.ingress.TakenOverConfig
	if class == nil {
		// RedirectCode returns the default for a nil class.
		r.setRedirect(class.RedirectCode(), literalPart(host), variablePart("request_uri"))
		return
	}

	r.setRedirect(class.RedirectCode(),
		literalPart(host+":"), variablePart("pass_server_port"), variablePart("request_uri"))
	response := r.Policy.StaticResponse
	response.Location[0] = variablePart("pass_access_scheme") // replaces $scheme
	response.TrimSlash = true
}

// redirectToPath turns the rule into a redirect to another path on the same host. In a class taken over from
// ingress-nginx, only the path is stored, and the proxy adds the host for each request, as nginx does.
func (r *ruleBuilder) redirectToPath(path string) {
	relative := model.Template{literalPart(table.EscapePath(path)), variablePart("is_args"), variablePart("args")}
	withHost := append(model.Template{variablePart("http_host")}, relative...)
	r.setRedirect(301, withHost...)

	keepRelative := r.ingress.Policy().ProxyOptions.RelativeRedirects
	if keepRelative || r.ingress.TakenOverConfig != nil {
		r.Policy.StaticResponse.Location = relative
		r.Policy.ProxyOptions.RelativeRedirects = keepRelative
	}
}
