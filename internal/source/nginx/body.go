package nginx

// readBodyOptions reads how requests and responses pass. Responses are always streamed, so their buffers need no settings.
func (r *reader) readBodyOptions() {
	p := &r.Policy.ProxyOptions
	options := []string{"off", "on"}
	limit := int64(0)
	if r.class != nil { // the defaults of ingress-nginx
		options = []string{"on", "off"}
		limit = 1 << 20
	}

	r.Policy.MaxBody = r.getSize("proxy-body-size", limit)
	for _, name := range []string{"proxy-buffer-size", "proxy-busy-buffers-size", "proxy-max-temp-file-size"} {
		r.getSize(name, 0)
	}

	r.getInt("proxy-buffers-number", 1<<20, 0)
	r.getEnum("proxy-buffering", "off", "on")
	memory := r.getSize("client-body-buffer-size", 0)
	if r.getEnum("proxy-request-buffering", options...) == "on" {
		p.BufferRequest = true
		p.BufferMemory = memory
	}
	if r.getEnum("proxy-http-version", "1.1", "1.0") == "1.0" {
		r.reportProblem("proxy-http-version", "minato uses HTTP/1.1")
	}

	p.DisableKeepAlive = r.getEnum("connection-proxy-header", "keep-alive", "close") == "close"
	r.readReplacements()
	r.readRedirectOptions()
}
