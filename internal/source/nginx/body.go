package nginx

// readBodyOptions reads the annotations for body size, buffering and response rewriting.
func (r *reader) readBodyOptions() {
	bufferingOptions := []string{"off", "on"} // the first one is the default
	var defaultMaxBody int64
	if r.takenOverClass != nil { // use the defaults of ingress-nginx
		bufferingOptions = []string{"on", "off"}
		defaultMaxBody = 1 << 20
	}
	r.readMaxBody(defaultMaxBody)

	// Responses are always streamed, so these annotations are only validated.
	for _, name := range []string{"proxy-buffer-size", "proxy-busy-buffers-size", "proxy-max-temp-file-size"} {
		r.getSize(name, 0)
	}
	r.getInt("proxy-buffers-number", 1<<20, 0)
	r.getEnum("proxy-buffering", "off", "on")

	options := &r.Policy.ProxyOptions
	bufferSize := r.getSize("client-body-buffer-size", 0)
	if r.getEnum("proxy-request-buffering", bufferingOptions...) == "on" {
		options.BufferRequest = true
		options.BufferMemory = bufferSize
	}

	if r.getEnum("proxy-http-version", "1.1", "1.0") == "1.0" {
		r.reportProblem("proxy-http-version", "minato uses HTTP/1.1")
	}
	options.DisableKeepAlive = r.getEnum("connection-proxy-header", "keep-alive", "close") == "close"

	r.readResponseRewrites()
	r.readRedirectOptions()
}

// readMaxBody reads the size limit for request bodies. fallback replaces an invalid value.
func (r *reader) readMaxBody(fallback int64) {
	r.Policy.MaxBody = r.getSize("proxy-body-size", fallback)
}
