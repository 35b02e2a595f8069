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

// toHTTPFilters converts the filters of a GRPCRoute, all of which an HTTPRoute has too.
func toHTTPFilters(api []v1.GRPCRouteFilter) (all []v1.HTTPRouteFilter) {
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

// readFilters reads the filters of a rule or a backend into p. A filter that cannot be applied fails the rule.
func (r *ruleReader) readFilters(api []v1.HTTPRouteFilter, p *model.RoutePolicy,
	matches []model.RouteMatch) (mirrors []model.RouteMirror) {
	seen := map[v1.HTTPRouteFilterType]bool{}
	for _, f := range api {
		switch {
		case f.Type == v1.HTTPRouteFilterRequestMirror && f.RequestMirror != nil:
			mirrors = append(mirrors, r.readMirror(f.RequestMirror))
		case f.Type == v1.HTTPRouteFilterExtensionRef && f.ExtensionRef != nil:
			r.failRule(problemf(v1.RouteReasonInvalidKind, "minato does not have the filter %s %s",
				qualifiedKind(string(f.ExtensionRef.Group), string(f.ExtensionRef.Kind)), f.ExtensionRef.Name))
		case seen[f.Type]:
			r.failRule(problemf(v1.RouteReasonIncompatibleFilters, "the filter %s appears twice", f.Type))
		case f.Type == v1.HTTPRouteFilterRequestHeaderModifier && f.RequestHeaderModifier != nil:
			p.RequestHeaders = r.readHeaderFilter(f.RequestHeaderModifier)
		case f.Type == v1.HTTPRouteFilterResponseHeaderModifier && f.ResponseHeaderModifier != nil:
			p.ResponseHeaders = r.readHeaderFilter(f.ResponseHeaderModifier)
			if slices.ContainsFunc(f.ResponseHeaderModifier.Remove, func(h string) bool {
				return strings.EqualFold(h, "Date")
			}) {
				r.ignored = append(r.ignored, "the removal of header Date, which every response has")
			}
		case f.Type == v1.HTTPRouteFilterRequestRedirect && f.RequestRedirect != nil:
			p.Redirect = r.readRedirect(f.RequestRedirect, matches)
		case f.Type == v1.HTTPRouteFilterURLRewrite && f.URLRewrite != nil:
			p.Host, p.PathModifier = literalTemplate(stringOr(f.URLRewrite.Hostname, "")), r.readPathModifier(f.URLRewrite.Path, matches)
		case f.Type == v1.HTTPRouteFilterExternalAuth && f.ExternalAuth != nil:
			p.Access = r.readExternalAuth(f.ExternalAuth, seen[v1.HTTPRouteFilterRequestHeaderModifier])
		case f.Type == v1.HTTPRouteFilterCORS && f.CORS != nil:
			p.CORS = convertCORS(f.CORS)
		default:
			r.failUnsupported("the filter %s is not supported, or lacks its settings", f.Type)
		}
		seen[f.Type] = true
	}

	if seen[v1.HTTPRouteFilterRequestRedirect] && seen[v1.HTTPRouteFilterURLRewrite] {
		r.failRule(problemf(v1.RouteReasonIncompatibleFilters, "RequestRedirect and URLRewrite cannot be used together"))
	}

	r.extractHostHeader(p)
	return mirrors
}

// mayRequireAuth reports whether a rule has a filter that may ask for a login.
func mayRequireAuth(api []v1.HTTPRouteFilter) bool {
	return slices.ContainsFunc(api, func(f v1.HTTPRouteFilter) bool {
		return f.Type == v1.HTTPRouteFilterExtensionRef || f.Type == v1.HTTPRouteFilterExternalAuth
	})
}

// extractHostHeader moves a Host out of the request's headers, because it is no ordinary one.
func (r *ruleReader) extractHostHeader(p *model.RoutePolicy) {
	p.RequestHeaders = slices.DeleteFunc(p.RequestHeaders, func(h model.Header) bool {
		switch {
		case !strings.EqualFold(h.Name, "Host"):
			return false
		case len(h.Value) == 0 || !httpguts.ValidHostHeader(h.Value.String()):
			r.failUnsupported("the header Host can only be set to a valid host")
		case len(p.Host) == 0:
			p.Host = h.Value
		}
		return true
	})
}

func literalTemplate(s string) model.Template {
	if s == "" {
		return nil
	}
	return model.Template{{Literal: s}}
}

func isValidHeaderName(name string) bool { return httpguts.ValidHeaderFieldName(name) }

// connectionHeaders belong to one connection or to the framing, so only the proxy's engines write them.
const connectionHeaders = " connection content-length keep-alive proxy-connection te trailer transfer-encoding upgrade "

func (r *ruleReader) readHeaderFilter(api *v1.HTTPHeaderFilter) (all []model.Header) {
	change := func(name, value string, add bool) {
		switch {
		case !isValidHeaderName(name) || !httpguts.ValidHeaderFieldValue(value):
			r.failUnsupported("header %q has a name or a value that HTTP does not allow", name)
		case strings.Contains(connectionHeaders, " "+strings.ToLower(name)+" "):
			r.ignored = append(r.ignored, "the change of header "+name+", which the proxy writes itself")
		default:
			all = append(all, model.Header{Name: name, Value: literalTemplate(value), Add: add, Always: true})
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

func (r *ruleReader) readRedirect(api *v1.HTTPRequestRedirectFilter, matches []model.RouteMatch) *model.Redirect {
	out := &model.Redirect{
		Status: ptr.Deref(api.StatusCode, 302),
		Scheme: stringOr(api.Scheme, ""),
		Host:   stringOr(api.Hostname, ""),
		Port:   uint16(ptr.Deref(api.Port, 0)),
		Path:   r.readPathModifier(api.Path, matches),
	}
	if !slices.Contains([]int{301, 302, 303, 307, 308}, out.Status) {
		r.failUnsupported("a redirect cannot have the status %d", out.Status)
	}
	if !slices.Contains([]string{"", "http", "https"}, out.Scheme) {
		r.failUnsupported("a redirect cannot have the scheme %s", out.Scheme)
	}
	return out
}

func (r *ruleReader) readPathModifier(api *v1.HTTPPathModifier, matches []model.RouteMatch) *model.PathModifier {
	var change model.PathModifier
	switch {
	case api == nil:
		return nil
	case api.Type == v1.FullPathHTTPPathModifier && api.ReplaceFullPath != nil:
		change.Value = *api.ReplaceFullPath
	case api.Type != v1.PrefixMatchHTTPPathModifier || api.ReplacePrefixMatch == nil:
		r.failUnsupported("a path cannot be changed by the type %s, or its value is missing", api.Type)
	case slices.ContainsFunc(matches, func(m model.RouteMatch) bool { return m.Type != model.PathPrefix }):
		r.failUnsupported("ReplacePrefixMatch needs matches of the type PathPrefix")
	default:
		change = model.PathModifier{Prefix: true, Value: *api.ReplacePrefixMatch}
	}

	r.checkPath("/" + strings.TrimPrefix(change.Value, "/"))
	return &change
}

func (r *ruleReader) readMirror(api *v1.HTTPRequestMirrorFilter) model.RouteMirror {
	m := model.RouteMirror{
		Backend: r.readBackend(v1.BackendRef{BackendObjectReference: api.BackendRef}, nil, nil),
		Weight:  int(ptr.Deref(api.Percent, 100)),
		Total:   100,
	}
	if f := api.Fraction; f != nil {
		m.Weight, m.Total = int(f.Numerator), int(ptr.Deref(f.Denominator, 100))
	}
	if m.Total < 1 || m.Weight < 0 || m.Weight > m.Total {
		r.failUnsupported("a mirror cannot get %d of %d requests", m.Weight, m.Total)
	}
	return m
}

func (r *ruleReader) readExternalAuth(api *v1.HTTPExternalAuthFilter, afterHeaderFilter bool) *model.AccessControl {
	if api.ExternalAuthProtocol != v1.HTTPRouteExternalAuthHTTPProtocol {
		r.failUnsupported("the filter ExternalAuth supports only the protocol HTTP, not %q", api.ExternalAuthProtocol)
	}

	httpConfig := ptr.Deref(api.HTTPAuthConfig, v1.HTTPAuthConfig{})
	if httpConfig.Path != "" && httpConfig.Path[0] != '/' {
		httpConfig.Path = "/" + httpConfig.Path
	}

	// As in Envoy, a final slash stays. Authelia takes what follows it for the client's path.
	filter := &model.AuthFilter{
		Prefix:            httpConfig.Path,
		AfterHeaderFilter: afterHeaderFilter,
		Headers:           append([]string{"Authorization"}, httpConfig.AllowedRequestHeaders...),
		MaxBody:           int64(ptr.Deref(api.ForwardBody, v1.ForwardBodyConfig{}).MaxSize),
	}

	r.checkPath(cmp.Or(filter.Prefix, "/"))
	for _, name := range slices.Concat(filter.Headers, httpConfig.AllowedResponseHeaders) {
		if !isValidHeaderName(name) || strings.Contains(name, "*") {
			r.failUnsupported("%q in the filter ExternalAuth is not the name of a header", name)
		}
	}

	r.authBackend = new(r.readBackend(v1.BackendRef{BackendObjectReference: api.BackendRef}, nil, nil))
	return &model.AccessControl{External: &model.ExternalAuth{
		Filter:          filter,
		ResponseHeaders: httpConfig.AllowedResponseHeaders,
		AlwaysSetCookie: true,
	}}
}

func convertCORS(api *v1.HTTPCORSFilter) *model.CORS {
	c := &model.CORS{
		GatewaySemantics: true,
		Methods:          joinWithCommas(api.AllowMethods),
		Headers:          joinWithCommas(api.AllowHeaders),
		ExposeHeaders:    joinWithCommas(api.ExposeHeaders),
		MaxAge:           cmp.Or(int(api.MaxAge), 5),
		Credentials:      ptr.Deref(api.AllowCredentials, false),
	}
	for _, origin := range api.AllowOrigins {
		c.Origins = append(c.Origins, strings.ToLower(string(origin)))
	}
	return c
}

func joinWithCommas[T ~string](values []T) string {
	parts := make([]string, len(values))
	for i, part := range values {
		parts[i] = string(part)
	}
	return strings.Join(parts, ", ")
}
