package filter

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
)

// accelHeaders are the headers with which a backend instructs nginx. They can name internal paths.
var accelHeaders = message.NewNameSet("X-Accel-Redirect", "X-Accel-Buffering", "X-Accel-Limit-Rate", "X-Accel-Charset",
	"X-Accel-Expires")

// nginxHiddenHeaders are all headers that nginx keeps from the client, except Server. The engine writes its own Date.
var nginxHiddenHeaders = accelHeaders.With("Date", "X-Pad")

// adaptResponseAsNginx changes a response for an Ingress as nginx does before it adds headers.
func adaptResponseAsNginx(x *exchange) {
	h := &x.response.Header
	p := &x.policy.ProxyOptions
	switch {
	case x.gateway != nil:
	case x.source == fromBackend:
		hidden := accelHeaders
		if x.nginxClass != nil {
			hidden = nginxHiddenHeaders
		}
		*h = slices.DeleteFunc(*h, func(f message.Field) bool { return hidden.Has(f.Name) })
		if p.Location != nil || p.CookieDomain != nil || p.CookiePath != nil {
			x.rewriteResponseHeaders(p)
		}
	case x.nginxClass != nil:
		if location, has := h.Lookup("Location"); has {
			h.Set("Location", x.absoluteURL(location))
		}
	}
}

// absoluteURL puts the scheme and the host before an address that is only a path. nginx leaves out the client's port, but
// that is needed if the proxy does not have the usual ones.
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

func (x *exchange) rewriteResponseHeaders(p *model.ProxyOptions) {
	for i := range x.response.Header {
		switch f := &x.response.Header[i]; {
		case f.Is("Location"):
			if to, done := x.applyReplacement(p.Location, f.Value); done {
				f.Value = x.absoluteURL(to)
			}
		case f.Is("Refresh"):
			const key = "url="
			for at := len(key); at <= len(f.Value); at++ {
				if strings.EqualFold(f.Value[at-len(key):at], key) {
					to, _ := x.applyReplacement(p.Location, f.Value[at:])
					f.Value = f.Value[:at] + to
					break
				}
			}
		case f.Is("Set-Cookie"):
			f.Value = x.rewriteSetCookie(p, f.Value)
		}
	}
}

// applyReplacement applies a replacement, which may be nil, and reports whether it has matched.
func (x *exchange) applyReplacement(r *model.Replacement, value string) (string, bool) {
	if r == nil {
		return value, false
	}

	if r.Pattern == nil {
		if rest, begins := strings.CutPrefix(value, x.expandTemplate(r.From)); begins {
			return x.expandTemplate(r.To) + rest, true
		}
		return value, false
	}

	groups := r.Pattern.FindStringSubmatch(value)
	if groups == nil {
		return value, false
	}

	return x.expander.Expand(r.To, func(name string) string {
		if len(name) > 1 {
			return x.variableValue(name)
		}
		if n := int(name[0] - '0'); n < len(groups) {
			return groups[n]
		}
		return ""
	}), true
}

// replaceCookieDomain is replace for a domain, which must be the same as a whole. A dot before it stays.
func (x *exchange) replaceCookieDomain(r *model.Replacement, value string) (string, bool) {
	if r == nil || r.Pattern != nil {
		return x.applyReplacement(r, value)
	}
	if name := strings.TrimPrefix(value, "."); strings.EqualFold(name, x.expandTemplate(r.From)) {
		return strings.TrimSuffix(value, name) + x.expandTemplate(r.To), true
	}
	return value, false
}

func (x *exchange) rewriteSetCookie(opts *model.ProxyOptions, cookie string) string {
	parts := strings.Split(cookie, ";")
	changed := false
	for i, part := range parts {
		name, value, hasValue := strings.Cut(part, "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		var replaced bool
		switch {
		case !hasValue && i == 0:
			return cookie
		case !hasValue:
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
