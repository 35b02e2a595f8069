package ingress

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// redirectToHost lets the rule answer for from-to-www-redirect. ingress-nginx always names the port, and drops a slash
// at the end.
func (r *ruleBuilder) redirectToHost(host string) {
	class := r.ingress.TakenOverConfig
	if class == nil {
		r.setRedirect(class.RedirectCode(), literalPart(host), variablePart("request_uri"))
		return
	}
	r.setRedirect(class.RedirectCode(), literalPart(host+":"), variablePart("pass_server_port"), variablePart("request_uri"))
	r.Policy.StaticResponse.Location[0], r.Policy.StaticResponse.TrimSlash = variablePart("pass_access_scheme"), true
}

// redirectToPath lets the rule redirect to another path of its host. For a class that was taken over, the proxy adds
// the host as nginx does.
func (r *ruleBuilder) redirectToPath(path string) {
	to := model.Template{literalPart(table.Escape(path)), variablePart("is_args"), variablePart("args")}
	r.setRedirect(301, append(model.Template{variablePart("http_host")}, to...)...)
	if relative := r.ingress.Policy().ProxyOptions.RelativeRedirects; relative || r.ingress.TakenOverConfig != nil {
		r.Policy.StaticResponse.Location = to
		r.Policy.ProxyOptions.RelativeRedirects = relative
	}
}
