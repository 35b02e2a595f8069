package ingress

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// redirectToHost lets the rule answer for from-to-www-redirect. ingress-nginx always names the port, and drops a slash
// at the end.
func (r *rule) redirectToHost(host string) {
	class := r.of.TakenOverConfig
	if class == nil {
		r.redirect(class.RedirectCode(), literal(host), variable("request_uri"))
		return
	}
	r.redirect(class.RedirectCode(), literal(host+":"), variable("pass_server_port"), variable("request_uri"))
	r.Policy.StaticResponse.Location[0], r.Policy.StaticResponse.TrimSlash = variable("pass_access_scheme"), true
}

// redirectToPath lets the rule redirect to another path of its host. For a class that was taken over, the proxy adds
// the host as nginx does.
func (r *rule) redirectToPath(path string) {
	to := model.Template{literal(table.Escape(path)), variable("is_args"), variable("args")}
	r.redirect(301, append(model.Template{variable("http_host")}, to...)...)
	if relative := r.of.Policy().ProxyOptions.RelativeRedirects; relative || r.of.TakenOverConfig != nil {
		r.Policy.StaticResponse.Location = to
		r.Policy.ProxyOptions.RelativeRedirects = relative
	}
}
