package filter

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
)

// forNginx are the headers with which a backend instructs nginx. They can name internal paths.
var forNginx = message.NewNameSet("X-Accel-Redirect", "X-Accel-Buffering", "X-Accel-Limit-Rate", "X-Accel-Charset",
	"X-Accel-Expires")

// hiddenByNginx are all headers that nginx keeps from the client, except Server. The engine writes its own Date.
var hiddenByNginx = forNginx.With("Date", "X-Pad")

// adaptResponse changes a response for an Ingress as nginx does before it adds headers.
func adaptResponse(x *exchange) {
	h := &x.response.Header
	p := &x.policy.ProxyOptions
	switch {
	case x.gateway != nil:
	case x.source == fromBackend:
		hidden := forNginx
		if x.class != nil {
			hidden = hiddenByNginx
		}
		*h = slices.DeleteFunc(*h, func(f message.Field) bool { return hidden.Has(f.Name) })
		if p.Location != nil || p.CookieDomain != nil || p.CookiePath != nil {
			x.replaceInHeader(p)
		}
	case x.class != nil:
		if location, has := h.Lookup("Location"); has {
			h.Set("Location", x.absolute(location))
		}
	}
}

// absolute puts the scheme and the host before an address that is only a path. nginx leaves out the client's port, but
// that is needed if the proxy does not have the usual ones.
func (x *exchange) absolute(address string) string {
	if !strings.HasPrefix(address, "/") || x.policy.ProxyOptions.RelativeRedirects || x.in.Host == "" {
		return address
	}
	host := x.in.Host
	if x.class != nil && x.chain.Ports == route.DefaultPorts {
		host = table.NormalizeHost(host)
	}
	return x.value("scheme") + "://" + host + address
}

func (x *exchange) replaceInHeader(p *model.ProxyOptions) {
	for i := range x.response.Header {
		switch f := &x.response.Header[i]; {
		case f.Is("Location"):
			if to, done := x.replace(p.Location, f.Value); done {
				f.Value = x.absolute(to)
			}
		case f.Is("Refresh"):
			const key = "url="
			for at := len(key); at <= len(f.Value); at++ {
				if strings.EqualFold(f.Value[at-len(key):at], key) {
					to, _ := x.replace(p.Location, f.Value[at:])
					f.Value = f.Value[:at] + to
					break
				}
			}
		case f.Is("Set-Cookie"):
			f.Value = x.replaceInCookie(p, f.Value)
		}
	}
}

// replace applies a replacement, which may be nil, and reports whether it has matched.
func (x *exchange) replace(r *model.Replacement, value string) (string, bool) {
	if r == nil {
		return value, false
	}

	if r.Pattern == nil {
		if rest, begins := strings.CutPrefix(value, x.expand(r.From)); begins {
			return x.expand(r.To) + rest, true
		}
		return value, false
	}

	groups := r.Pattern.FindStringSubmatch(value)
	if groups == nil {
		return value, false
	}

	return x.texts.Expand(r.To, func(name string) string {
		if len(name) > 1 {
			return x.value(name)
		}
		if n := int(name[0] - '0'); n < len(groups) {
			return groups[n]
		}
		return ""
	}), true
}

// replaceDomain is replace for a domain, which must be the same as a whole. A dot before it stays.
func (x *exchange) replaceDomain(r *model.Replacement, value string) (string, bool) {
	if r == nil || r.Pattern != nil {
		return x.replace(r, value)
	}
	if name := strings.TrimPrefix(value, "."); strings.EqualFold(name, x.expand(r.From)) {
		return strings.TrimSuffix(value, name) + x.expand(r.To), true
	}
	return value, false
}

func (x *exchange) replaceInCookie(p *model.ProxyOptions, cookie string) string {
	parts := strings.Split(cookie, ";")
	changed := false
	for i, part := range parts {
		name, value, has := strings.Cut(part, "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		var done bool
		switch {
		case !has && i == 0:
			return cookie
		case !has:
			parts[i] = name
			continue
		case i > 0 && strings.EqualFold(name, "Domain"):
			value, done = x.replaceDomain(p.CookieDomain, value)
		case i > 0 && strings.EqualFold(name, "Path"):
			value, done = x.replace(p.CookiePath, value)
		}

		parts[i] = name + "=" + value
		changed = changed || done
	}

	if !changed {
		return cookie
	}
	return strings.Join(parts, "; ")
}
