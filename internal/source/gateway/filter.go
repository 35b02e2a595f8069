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

func toHTTPFilters(api []v1.GRPCRouteFilter) []v1.HTTPRouteFilter {
	var filters []v1.HTTPRouteFilter
	for _, f := range api {
		filters = append(filters, v1.HTTPRouteFilter{
			Type:                   v1.HTTPRouteFilterType(f.Type),
			ExtensionRef:           f.ExtensionRef,
			RequestHeaderModifier:  f.RequestHeaderModifier,
			ResponseHeaderModifier: f.ResponseHeaderModifier,
			RequestMirror:          f.RequestMirror,
		})
	}
	return filters
}

// readFilters stores the filters of a rule or backendRef in policy, except for the mirrors, which it returns. A filter
// that cannot be applied fails the rule.
func (r *ruleReader) readFilters(api []v1.HTTPRouteFilter, policy *model.RoutePolicy,
	matches []model.RouteMatch) (mirrors []model.RouteMirror) {
	isDateHeader := func(name string) bool { return strings.EqualFold(name, "Date") }
	seen := map[v1.HTTPRouteFilterType]bool{}
	for _, f := range api {
		switch {
		case f.Type == v1.HTTPRouteFilterRequestMirror && f.RequestMirror != nil:
			mirrors = append(mirrors, r.readMirror(f.RequestMirror))
		case f.Type == v1.HTTPRouteFilterExtensionRef && f.ExtensionRef != nil:
			r.readExtensionRef(f.ExtensionRef, policy)
		case seen[f.Type]: // only RequestMirror and ExtensionRef may appear twice
			r.failRule(problemf(v1.RouteReasonIncompatibleFilters, "the filter %s appears twice", f.Type))
		case f.Type == v1.HTTPRouteFilterRequestHeaderModifier && f.RequestHeaderModifier != nil:
			policy.RequestHeaders = r.readHeaderFilter(f.RequestHeaderModifier)
		case f.Type == v1.HTTPRouteFilterResponseHeaderModifier && f.ResponseHeaderModifier != nil:
			policy.ResponseHeaders = r.readHeaderFilter(f.ResponseHeaderModifier)
			if slices.ContainsFunc(f.ResponseHeaderModifier.Remove, isDateHeader) {
				r.ignoredSettings = append(r.ignoredSettings, "the removal of header Date, which every response has")
			}
		case f.Type == v1.HTTPRouteFilterRequestRedirect && f.RequestRedirect != nil:
			policy.Redirect = r.readRedirect(f.RequestRedirect, matches)
		case f.Type == v1.HTTPRouteFilterURLRewrite && f.URLRewrite != nil:
			policy.Host = literalTemplate(stringOr(f.URLRewrite.Hostname, ""))
			policy.PathModifier = r.readPathModifier(f.URLRewrite.Path, matches)
		case f.Type == v1.HTTPRouteFilterExternalAuth && f.ExternalAuth != nil:
			afterHeaderFilter := seen[v1.HTTPRouteFilterRequestHeaderModifier]
			policy.Access = r.readExternalAuth(f.ExternalAuth, afterHeaderFilter)
		case f.Type == v1.HTTPRouteFilterCORS && f.CORS != nil:
			policy.CORS = convertCORS(f.CORS)
		default:
			r.failUnsupported("the filter %s is not supported, or lacks its settings", f.Type)
		}
		seen[f.Type] = true
	}

	if seen[v1.HTTPRouteFilterRequestRedirect] && seen[v1.HTTPRouteFilterURLRewrite] {
		r.failRule(problemf(v1.RouteReasonIncompatibleFilters, "RequestRedirect and URLRewrite cannot be used together"))
	}

	r.extractHostHeader(policy)
	return mirrors
}

func mayRequireAuth(api []v1.HTTPRouteFilter) bool {
	return slices.ContainsFunc(api, func(f v1.HTTPRouteFilter) bool {
		return f.Type == v1.HTTPRouteFilterExtensionRef || f.Type == v1.HTTPRouteFilterExternalAuth
	})
}

// extractHostHeader moves a change of the Host header from policy.RequestHeaders to policy.Host, because Host is not
// an ordinary header. If policy.Host is already set, it keeps its value.
func (r *ruleReader) extractHostHeader(policy *model.RoutePolicy) {
	policy.RequestHeaders = slices.DeleteFunc(policy.RequestHeaders, func(h model.Header) bool {
		switch {
		case !strings.EqualFold(h.Name, "Host"):
			return false
		case len(h.Value) == 0 || !httpguts.ValidHostHeader(h.Value.String()):
			r.failUnsupported("the header Host can only be set to a valid host")
		case len(policy.Host) == 0:
			policy.Host = h.Value
		}
		return true
	})
}

// literalTemplate returns a template without variables, or nil if s is empty.
func literalTemplate(s string) model.Template {
	if s == "" {
		return nil
	}
	return model.Template{{Literal: s}}
}

func isValidHeaderName(name string) bool {
	return httpguts.ValidHeaderFieldName(name)
}

// readHeaderFilter converts a header modifier to a list of changes. A removal becomes a change to the empty value.
func (r *ruleReader) readHeaderFilter(api *v1.HTTPHeaderFilter) []model.Header {
	var changes []model.Header
	record := func(change model.Header, value string) {
		switch {
		case !isValidHeaderName(change.Name) || !httpguts.ValidHeaderFieldValue(value):
			r.failUnsupported("header %q has a name or a value that HTTP does not allow", change.Name)
		case model.IsConnectionHeader(change.Name):
			r.ignoredSettings = append(r.ignoredSettings, "the change of header "+change.Name+", which the proxy writes itself")
		default:
			change.Value = literalTemplate(value)
			change.Always = true
			changes = append(changes, change)
		}
	}

	// If a list repeats a name, only the first entry counts.
	for i, h := range api.Set {
		if !containsHeader(api.Set[:i], h.Name) {
			record(model.Header{Name: string(h.Name)}, h.Value)
		}
	}
	for i, h := range api.Add {
		if !containsHeader(api.Add[:i], h.Name) {
			record(model.Header{Name: string(h.Name), Add: true}, h.Value)
		}
	}

	for _, name := range api.Remove {
		record(model.Header{Name: name}, "")
	}
	return changes
}

func containsHeader(headers []v1.HTTPHeader, name v1.HTTPHeaderName) bool {
	return slices.ContainsFunc(headers, func(h v1.HTTPHeader) bool {
		return strings.EqualFold(string(h.Name), string(name))
	})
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

// readPathModifier converts the path of a RequestRedirect or URLRewrite filter. It returns nil if api is nil.
func (r *ruleReader) readPathModifier(api *v1.HTTPPathModifier, matches []model.RouteMatch) *model.PathModifier {
	if api == nil {
		return nil
	}

	isNotPrefix := func(m model.RouteMatch) bool { return m.Type != model.PathPrefix }
	var change model.PathModifier
	switch {
	case api.Type == v1.FullPathHTTPPathModifier && api.ReplaceFullPath != nil:
		change.Value = *api.ReplaceFullPath
	case api.Type != v1.PrefixMatchHTTPPathModifier || api.ReplacePrefixMatch == nil:
		r.failUnsupported("a path cannot be changed by the type %s, or its value is missing", api.Type)
	case slices.ContainsFunc(matches, isNotPrefix):
		r.failUnsupported("ReplacePrefixMatch needs matches of the type PathPrefix")
	default:
		change = model.PathModifier{ReplacePrefixOnly: true, Value: *api.ReplacePrefixMatch}
	}

	// The new path may lack its leading slash or be empty, so add the slash for the check.
	r.checkPath("/" + strings.TrimPrefix(change.Value, "/"))
	return &change
}

func (r *ruleReader) readMirror(api *v1.HTTPRequestMirrorFilter) model.RouteMirror {
	mirror := model.RouteMirror{
		Backend:     r.readBackend(v1.BackendRef{BackendObjectReference: api.BackendRef}, nil, nil),
		Weight:      int(ptr.Deref(api.Percent, 100)),
		WeightTotal: 100,
	}
	if api.Fraction != nil {
		mirror.Weight = int(api.Fraction.Numerator)
		mirror.WeightTotal = int(ptr.Deref(api.Fraction.Denominator, 100))
	}

	if mirror.WeightTotal < 1 || mirror.Weight < 0 || mirror.Weight > mirror.WeightTotal {
		r.failUnsupported("a mirror cannot get %d of %d requests", mirror.Weight, mirror.WeightTotal)
	}
	return mirror
}

// maxForwardedBody limits forwardBody.maxSize, because the proxy holds such a body in memory.
const maxForwardedBody = 1 << 20

// readExternalAuth converts an ExternalAuth filter, and stores its auth server in r.authBackend. afterHeaderFilter says
// whether a RequestHeaderModifier comes before the filter.
func (r *ruleReader) readExternalAuth(api *v1.HTTPExternalAuthFilter, afterHeaderFilter bool) *model.AccessControl {
	if api.ExternalAuthProtocol != v1.HTTPRouteExternalAuthHTTPProtocol {
		r.failUnsupported("the filter ExternalAuth supports only the protocol HTTP, not %q", api.ExternalAuthProtocol)
	}

	httpConfig := ptr.Deref(api.HTTPAuthConfig, v1.HTTPAuthConfig{})
	if httpConfig.Path != "" && httpConfig.Path[0] != '/' {
		httpConfig.Path = "/" + httpConfig.Path
	}

	// Keep a trailing slash in Prefix, as Envoy does. The auth server Authelia reads the client's path from whatever
	// follows the prefix.
	filter := &model.AuthFilter{
		PathPrefix:        httpConfig.Path,
		AfterHeaderFilter: afterHeaderFilter,
		Headers:           append([]string{"Authorization"}, httpConfig.AllowedRequestHeaders...),
		MaxBody:           int64(ptr.Deref(api.ForwardBody, v1.ForwardBodyConfig{}).MaxSize),
	}

	// oauth2-proxy needs the client's path without a prefix. Other servers also use its headers.
	usesItsHeaders := slices.ContainsFunc(httpConfig.AllowedResponseHeaders, model.IsOAuth2ProxyHeader)
	hasItsName := strings.Contains(string(api.BackendRef.Name), "oauth2-proxy")
	filter.IsOAuth2Proxy = filter.PathPrefix == "" && (usesItsHeaders || hasItsName)

	r.checkPath(cmp.Or(filter.PathPrefix, "/"))
	if filter.MaxBody < 0 || filter.MaxBody > maxForwardedBody {
		r.failUnsupported("forwardBody.maxSize of the filter ExternalAuth must be from 0 to %d", maxForwardedBody)
	}
	for _, name := range slices.Concat(filter.Headers, httpConfig.AllowedResponseHeaders) {
		if !isValidHeaderName(name) || strings.Contains(name, "*") {
			r.failUnsupported("%q in the filter ExternalAuth is not the name of a header", name)
		}
	}

	// Gateway API 1.7 forbids these names, but earlier releases have served such routes.
	if i := slices.IndexFunc(httpConfig.AllowedResponseHeaders, model.IsControlHeader); i >= 0 {
		name := httpConfig.AllowedResponseHeaders[i]
		r.ignoredSettings = append(r.ignoredSettings, name+" in allowedResponseHeaders, which is never copied")
	}

	backend := r.readBackend(v1.BackendRef{BackendObjectReference: api.BackendRef}, nil, nil)
	r.authBackend = &backend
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
