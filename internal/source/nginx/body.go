package nginx

// bodies reads how requests and responses pass. Responses are always streamed, so their buffers need no settings.
func (r *reader) bodies() {
	p := &r.Policy.ProxyOptions
	options := []string{"off", "on"}
	limit := int64(0)
	if r.class != nil { // the defaults of ingress-nginx
		options = []string{"on", "off"}
		limit = 1 << 20
	}

	r.Policy.MaxBody = r.size("proxy-body-size", limit)
	for _, name := range []string{"proxy-buffer-size", "proxy-busy-buffers-size", "proxy-max-temp-file-size"} {
		r.size(name, 0)
	}

	r.number("proxy-buffers-number", 1<<20, 0)
	r.option("proxy-buffering", "off", "on")
	memory := r.size("client-body-buffer-size", 0)
	if r.option("proxy-request-buffering", options...) == "on" {
		p.BufferRequest = true
		p.BufferMemory = memory
	}
	if r.option("proxy-http-version", "1.1", "1.0") == "1.0" {
		r.problem("proxy-http-version", "minato uses HTTP/1.1")
	}

	p.DisableKeepAlive = r.option("connection-proxy-header", "keep-alive", "close") == "close"
	r.replacements()
	r.redirectForms()
}
