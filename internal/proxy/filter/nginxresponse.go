package filter

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
)

// accelHeaders are the response headers with which a backend controls nginx. They are hidden from clients, because they
// can reveal internal paths.
var accelHeaders = message.NewNameSet("X-Accel-Redirect", "X-Accel-Buffering", "X-Accel-Limit-Rate", "X-Accel-Charset",
	"X-Accel-Expires")

// nginxHiddenHeaders are all the backend headers that nginx hides from the client, except Server. The proxy's HTTP
// server writes its own Date.
var nginxHiddenHeaders = accelHeaders.With("Date", "X-Pad")

// adaptResponseAsNginx makes the changes to an Ingress response that nginx makes before it adds headers: it hides
// internal headers, and rewrites redirects and cookies.
func adaptResponseAsNginx(x *exchange) {
	if x.gateway != nil {
		return
	}

	h := &x.response.Header
	switch {
	case x.responseSource == fromBackend:
		hidden := accelHeaders
		if x.nginxClass != nil {
			hidden = nginxHiddenHeaders
		}
		*h = slices.DeleteFunc(*h, func(f message.Field) bool { return hidden.Has(f.Name) })

		opts := &x.policy.ProxyOptions
		if opts.Location != nil || opts.CookieDomain != nil || opts.CookiePath != nil {
			x.rewriteResponseHeaders(opts)
		}
	case x.nginxClass != nil: // the proxy has generated the response; nginx makes its own redirects absolute
		if location, ok := h.Lookup("Location"); ok {
			h.Set("Location", x.absoluteURL(location))
		}
	}
}

// absoluteURL prepends the scheme and host to a location that is only a path, unless the rule wants relative redirects.
// For an ingress-nginx class on ports 80 and 443, it drops the port from the host, as nginx does.
func (x *exchange) absoluteURL(location string) string {
	if !strings.HasPrefix(location, "/") || x.policy.ProxyOptions.RelativeRedirects || x.in.Host == "" {
		return location
	}

	host := x.in.Host
	if x.nginxClass != nil && x.chain.Ports == route.DefaultPorts {
		host = table.NormalizeHost(host)
	}
	return x.variableValue("scheme") + "://" + host + location
}

// rewriteResponseHeaders rewrites the Location, Refresh and Set-Cookie headers, like nginx's proxy_redirect,
// proxy_cookie_domain and proxy_cookie_path.
func (x *exchange) rewriteResponseHeaders(opts *model.ProxyOptions) {
	for i := range x.response.Header {
		field := &x.response.Header[i]
		switch {
		case field.Is("Location"):
			if location, matched := x.applyReplacement(opts.Location, field.Value); matched {
				field.Value = x.absoluteURL(location)
			}
		case field.Is("Refresh"):
			field.Value = x.rewriteRefresh(opts.Location, field.Value)
		case field.Is("Set-Cookie"):
			field.Value = x.rewriteSetCookie(opts, field.Value)
		}
	}
}

// rewriteRefresh applies a replacement to the URL in the value of a Refresh header, such as "5; url=/login".
func (x *exchange) rewriteRefresh(r *model.Replacement, value string) string {
	const key = "url="
	// Find the first "url=", in any case. urlStart is the position right after it.
	for urlStart := len(key); urlStart <= len(value); urlStart++ {
		if strings.EqualFold(value[urlStart-len(key):urlStart], key) {
			location, _ := x.applyReplacement(r, value[urlStart:])
			return value[:urlStart] + location
		}
	}
	return value
}

// applyReplacement rewrites value by prefix or by regular expression, and reports whether it matched. r may be nil.
func (x *exchange) applyReplacement(r *model.Replacement, value string) (string, bool) {
	if r == nil {
		return value, false
	}

	if r.Pattern == nil {
		suffix, ok := strings.CutPrefix(value, x.expandTemplate(r.From))
		if !ok {
			return value, false
		}
		return x.expandTemplate(r.To) + suffix, true
	}

	groups := r.Pattern.FindStringSubmatch(value)
	if groups == nil {
		return value, false
	}

	lookup := func(name string) string {
		if !model.IsCaptureGroup(name) {
			return x.variableValue(name)
		}
		if n := int(name[0] - '0'); n < len(groups) {
			return groups[n]
		}
		return ""
	}
	return x.expander.Expand(r.To, lookup), true
}

// replaceCookieDomain is like applyReplacement, but a literal must match the whole domain. A leading dot is preserved.
func (x *exchange) replaceCookieDomain(r *model.Replacement, value string) (string, bool) {
	if r == nil || r.Pattern != nil {
		return x.applyReplacement(r, value)
	}

	domain := strings.TrimPrefix(value, ".")
	if !strings.EqualFold(domain, x.expandTemplate(r.From)) {
		return value, false
	}
	leadingDot := strings.TrimSuffix(value, domain)
	return leadingDot + x.expandTemplate(r.To), true
}

// rewriteSetCookie rewrites the Domain and Path attributes of a Set-Cookie value. If neither matches, it returns the
// value unchanged.
func (x *exchange) rewriteSetCookie(opts *model.ProxyOptions, cookie string) string {
	parts := strings.Split(cookie, ";")
	var changed bool
	// The first part is the cookie's own name=value, and the others are its attributes.
	for i, part := range parts {
		name, value, hasValue := strings.Cut(part, "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)

		var replaced bool
		switch {
		case !hasValue && i == 0: // malformed, so leave it alone
			return cookie
		case !hasValue: // a flag, such as Secure
			parts[i] = name
			continue
		case i > 0 && strings.EqualFold(name, "Domain"):
			value, replaced = x.replaceCookieDomain(opts.CookieDomain, value)
		case i > 0 && strings.EqualFold(name, "Path"):
			value, replaced = x.applyReplacement(opts.CookiePath, value)
		}

		parts[i] = name + "=" + value
		changed = changed || replaced
	}

	if !changed {
		return cookie
	}
	return strings.Join(parts, "; ")
}
