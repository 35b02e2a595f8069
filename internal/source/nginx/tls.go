package nginx

// backendTLS reads how the proxy uses TLS with the backends.
func (r *reader) backendTLS() {
	u := &r.Policy.Upstream
	if name := r.text("proxy-ssl-name"); r.option("proxy-ssl-server-name", "off", "on") == "on" {
		u.ServerName = name
	}
	if r.option("proxy-ssl-verify", "off", "on") == "on" {
		r.close("proxy-ssl-verify", "minato does not verify the certificates of backends")
	}
	r.satisfied("proxy-ssl-verify-depth")
}
