package nginx

// bodies reads sizes. minato streams bodies both ways, so buffers need no settings.
func (r *reader) bodies() {
	r.Policy.MaxBody = r.size("proxy-body-size")
	for _, name := range []string{"client-body-buffer-size", "proxy-buffer-size", "proxy-busy-buffers-size",
		"proxy-max-temp-file-size"} {
		r.size(name)
	}
	r.number("proxy-buffers-number", 1<<20, 0)
	r.option("proxy-buffering", "off", "on")
	r.option("proxy-request-buffering", "on", "off")
	if r.option("proxy-http-version", "1.1", "1.0") == "1.0" {
		r.problem("proxy-http-version", "minato uses HTTP/1.1")
	}
}
