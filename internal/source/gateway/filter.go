package gateway

import (
	"cmp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// httpFilters converts the filters of a GRPCRoute, all of which an HTTPRoute has too.
func httpFilters(api []v1.GRPCRouteFilter) (all []v1.HTTPRouteFilter) {
	for _, f := range api {
		all = append(all, v1.HTTPRouteFilter{
			Type:                   v1.HTTPRouteFilterType(f.Type),
			ExtensionRef:           f.ExtensionRef,
			RequestHeaderModifier:  f.RequestHeaderModifier,
			ResponseHeaderModifier: f.ResponseHeaderModifier,
			RequestMirror:          f.RequestMirror,
		})
	}
	return all
}

// filters reads the filters of a rule or a backend into p. A filter that cannot be applied fails the rule.
func (r *ruleReader) filters(api []v1.HTTPRouteFilter, p *model.RoutePolicy,
	matches []model.RouteMatch) (mirrors []model.RouteMirror) {
	seen := map[v1.HTTPRouteFilterType]bool{}
	for _, f := range api {
		switch {
		case f.Type == v1.HTTPRouteFilterRequestMirror && f.RequestMirror != nil:
			mirrors = append(mirrors, r.mirror(f.RequestMirror))
		case f.Type == v1.HTTPRouteFilterExtensionRef && f.ExtensionRef != nil:
			r.fail(problemf(v1.RouteReasonInvalidKind, "minato does not have the filter %s %s",
				qualified(string(f.ExtensionRef.Group), string(f.ExtensionRef.Kind)), f.ExtensionRef.Name))
		case seen[f.Type]:
			r.fail(problemf(v1.RouteReasonIncompatibleFilters, "the filter %s appears twice", f.Type))
		case f.Type == v1.HTTPRouteFilterRequestHeaderModifier && f.RequestHeaderModifier != nil:
			p.RequestHeaders = r.headers(f.RequestHeaderModifier)
		case f.Type == v1.HTTPRouteFilterResponseHeaderModifier && f.ResponseHeaderModifier != nil:
			p.ResponseHeaders = r.headers(f.ResponseHeaderModifier)
			if slices.ContainsFunc(f.ResponseHeaderModifier.Remove, func(h string) bool {
				return strings.EqualFold(h, "Date")
			}) {
				r.ignored = append(r.ignored, "the removal of header Date, which every response has")
			}
		case f.Type == v1.HTTPRouteFilterRequestRedirect && f.RequestRedirect != nil:
			p.Redirect = r.redirect(f.RequestRedirect, matches)
		case f.Type == v1.HTTPRouteFilterURLRewrite && f.URLRewrite != nil:
			p.Host, p.PathModifier = literal(text(f.URLRewrite.Hostname, "")), r.pathChange(f.URLRewrite.Path, matches)
		case f.Type == v1.HTTPRouteFilterExternalAuth && f.ExternalAuth != nil:
			p.Access = r.externalAuth(f.ExternalAuth, seen[v1.HTTPRouteFilterRequestHeaderModifier])
		case f.Type == v1.HTTPRouteFilterCORS && f.CORS != nil:
			p.CORS = cors(f.CORS)
		default:
			r.unsupported("the filter %s is not supported, or lacks its settings", f.Type)
		}
		seen[f.Type] = true
	}

	if seen[v1.HTTPRouteFilterRequestRedirect] && seen[v1.HTTPRouteFilterURLRewrite] {
		r.fail(problemf(v1.RouteReasonIncompatibleFilters, "RequestRedirect and URLRewrite cannot be used together"))
	}

	r.takeHost(p)
	return mirrors
}

// mayProtect reports whether a rule has a filter that may ask for a login.
func mayProtect(api []v1.HTTPRouteFilter) bool {
	return slices.ContainsFunc(api, func(f v1.HTTPRouteFilter) bool {
		return f.Type == v1.HTTPRouteFilterExtensionRef || f.Type == v1.HTTPRouteFilterExternalAuth
	})
}

// takeHost moves a Host out of the request's headers, because it is no ordinary one.
func (r *ruleReader) takeHost(p *model.RoutePolicy) {
	p.RequestHeaders = slices.DeleteFunc(p.RequestHeaders, func(h model.Header) bool {
		switch {
		case !strings.EqualFold(h.Name, "Host"):
			return false
		case len(h.Value) == 0 || !httpguts.ValidHostHeader(h.Value.String()):
			r.unsupported("the header Host can only be set to a valid host")
		case len(p.Host) == 0:
			p.Host = h.Value
		}
		return true
	})
}

func literal(s string) model.Template {
	if s == "" {
		return nil
	}
	return model.Template{{Literal: s}}
}

func validName(name string) bool { return httpguts.ValidHeaderFieldName(name) }

// connectionHeaders belong to one connection or to the framing, so only the proxy's engines write them.
const connectionHeaders = " connection content-length keep-alive proxy-connection te trailer transfer-encoding upgrade "

func (r *ruleReader) headers(api *v1.HTTPHeaderFilter) (all []model.Header) {
	change := func(name, value string, add bool) {
		switch {
		case !validName(name) || !httpguts.ValidHeaderFieldValue(value):
			r.unsupported("header %q has a name or a value that HTTP does not allow", name)
		case strings.Contains(connectionHeaders, " "+strings.ToLower(name)+" "):
			r.ignored = append(r.ignored, "the change of header "+name+", which the proxy writes itself")
		default:
			all = append(all, model.Header{Name: name, Value: literal(value), Add: add, Always: true})
		}
	}

	for add, list := range [...][]v1.HTTPHeader{api.Set, api.Add} {
		for i, h := range list { // of equal names, only the first one counts
			if !slices.ContainsFunc(list[:i], func(o v1.HTTPHeader) bool {
				return strings.EqualFold(string(o.Name), string(h.Name))
			}) {
				change(string(h.Name), h.Value, add == 1)
			}
		}
	}

	for _, name := range api.Remove {
		change(name, "", false)
	}
	return all
}

func (r *ruleReader) redirect(api *v1.HTTPRequestRedirectFilter, matches []model.RouteMatch) *model.Redirect {
	out := &model.Redirect{
		Status: ptr.Deref(api.StatusCode, 302),
		Scheme: text(api.Scheme, ""),
		Host:   text(api.Hostname, ""),
		Port:   uint16(ptr.Deref(api.Port, 0)),
		Path:   r.pathChange(api.Path, matches),
	}
	if !slices.Contains([]int{301, 302, 303, 307, 308}, out.Status) {
		r.unsupported("a redirect cannot have the status %d", out.Status)
	}
	if !slices.Contains([]string{"", "http", "https"}, out.Scheme) {
		r.unsupported("a redirect cannot have the scheme %s", out.Scheme)
	}
	return out
}

func (r *ruleReader) pathChange(api *v1.HTTPPathModifier, matches []model.RouteMatch) *model.PathModifier {
	var change model.PathModifier
	switch {
	case api == nil:
		return nil
	case api.Type == v1.FullPathHTTPPathModifier && api.ReplaceFullPath != nil:
		change.Value = *api.ReplaceFullPath
	case api.Type != v1.PrefixMatchHTTPPathModifier || api.ReplacePrefixMatch == nil:
		r.unsupported("a path cannot be changed by the type %s, or its value is missing", api.Type)
	case slices.ContainsFunc(matches, func(m model.RouteMatch) bool { return m.Type != model.PathPrefix }):
		r.unsupported("ReplacePrefixMatch needs matches of the type PathPrefix")
	default:
		change = model.PathModifier{Prefix: true, Value: *api.ReplacePrefixMatch}
	}

	r.validPath("/" + strings.TrimPrefix(change.Value, "/"))
	return &change
}

func (r *ruleReader) mirror(api *v1.HTTPRequestMirrorFilter) model.RouteMirror {
	m := model.RouteMirror{
		Backend: r.backend(v1.BackendRef{BackendObjectReference: api.BackendRef}, nil, nil),
		Weight:  int(ptr.Deref(api.Percent, 100)),
		Total:   100,
	}
	if f := api.Fraction; f != nil {
		m.Weight, m.Total = int(f.Numerator), int(ptr.Deref(f.Denominator, 100))
	}
	if m.Total < 1 || m.Weight < 0 || m.Weight > m.Total {
		r.unsupported("a mirror cannot get %d of %d requests", m.Weight, m.Total)
	}
	return m
}

func (r *ruleReader) externalAuth(api *v1.HTTPExternalAuthFilter, late bool) *model.AccessControl {
	if api.ExternalAuthProtocol != v1.HTTPRouteExternalAuthHTTPProtocol {
		r.unsupported("the filter ExternalAuth supports only the protocol HTTP, not %q", api.ExternalAuthProtocol)
	}

	http := ptr.Deref(api.HTTPAuthConfig, v1.HTTPAuthConfig{})
	if http.Path != "" && http.Path[0] != '/' {
		http.Path = "/" + http.Path
	}

	// As in Envoy, a final slash stays. Authelia takes what follows it for the client's path.
	f := &model.AuthFilter{
		Prefix:            http.Path,
		AfterHeaderFilter: late,
		Headers:           append([]string{"Authorization"}, http.AllowedRequestHeaders...),
		MaxBody:           int64(ptr.Deref(api.ForwardBody, v1.ForwardBodyConfig{}).MaxSize),
	}

	r.validPath(cmp.Or(f.Prefix, "/"))
	for _, name := range slices.Concat(f.Headers, http.AllowedResponseHeaders) {
		if !validName(name) || strings.Contains(name, "*") {
			r.unsupported("%q in the filter ExternalAuth is not the name of a header", name)
		}
	}

	r.auth = new(r.backend(v1.BackendRef{BackendObjectReference: api.BackendRef}, nil, nil))
	return &model.AccessControl{External: &model.ExternalAuth{
		Filter:          f,
		ResponseHeaders: http.AllowedResponseHeaders,
		AlwaysSetCookie: true,
	}}
}

func cors(api *v1.HTTPCORSFilter) *model.CORS {
	c := &model.CORS{
		GatewaySemantics: true,
		Methods:          joined(api.AllowMethods),
		Headers:          joined(api.AllowHeaders),
		ExposeHeaders:    joined(api.ExposeHeaders),
		MaxAge:           cmp.Or(int(api.MaxAge), 5),
		Credentials:      ptr.Deref(api.AllowCredentials, false),
	}
	for _, origin := range api.AllowOrigins {
		c.Origins = append(c.Origins, strings.ToLower(string(origin)))
	}
	return c
}

func joined[T ~string](all []T) string {
	parts := make([]string, len(all))
	for i, part := range all {
		parts[i] = string(part)
	}
	return strings.Join(parts, ", ")
}
