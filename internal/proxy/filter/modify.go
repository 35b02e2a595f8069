package filter

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// applyBackendPolicy applies the filters of the chosen backend to the request. It runs after mirroring, so mirrors do
// not see these changes.
func applyBackendPolicy(x *exchange) bool {
	if x.backendPolicy == nil {
		return false
	}
	if change := x.backendPolicy.PathModifier; change != nil {
		x.out.Path = x.rule.ApplyPathChange(x.path, change)
	}
	x.modifyRequest(x.backendPolicy)
	return false
}

// modifyRequest applies the host rewrite and the request header changes of a Gateway API route to the backend request.
func (x *exchange) modifyRequest(policy *model.RoutePolicy) {
	if len(policy.Host) > 0 {
		x.out.Host = x.expandTemplate(policy.Host)
	}
	if len(policy.RequestHeaders) == 0 {
		return
	}

	// If the route sets a Host header, move its value to x.out.Host, from where the host is sent.
	x.modifyHeader(&x.out.Header, policy.RequestHeaders)
	if host, ok := x.out.Header.Lookup("Host"); ok {
		x.out.Host = host
		x.out.Header.Del("Host")
	}
}

// modifyHeader sets, appends to and removes headers in h, as specified for the Gateway API's HTTPHeaderFilter.
func (x *exchange) modifyHeader(h *message.Header, changes []model.Header) {
	for _, change := range changes {
		field := message.Field{Name: change.Name, Value: x.expandTemplate(change.Value)}
		if change.Add && field.Is("Set-Cookie") { // Set-Cookie values cannot be joined into a list
			*h = append(*h, field)
			continue
		}

		// To append, join the existing values and the new one into a single value.
		if change.Add {
			separator := ","
			if field.Is("Cookie") {
				separator = "; "
			}
			*h = append(*h, field)
			field.Value = h.JoinWith(field.Name, separator)
		}

		// Replace all existing lines of the header. An empty value only removes them.
		h.Del(field.Name)
		if field.Value != "" {
			*h = append(*h, field)
		}
	}
}

// dashReplacer maps the characters that some backends treat as "-" in header names.
var dashReplacer = strings.NewReplacer("_", "-", ".", "-")

// normalizeHeaderName returns name in lower case, with "_" and "." replaced by "-".
func normalizeHeaderName(name string) string {
	return strings.ToLower(dashReplacer.Replace(name))
}

// isHeaderAlias reports whether some backends treat two header names as the same, such as X_Real_IP and X-Real-IP.
func isHeaderAlias(a, b string) bool {
	return len(a) == len(b) && strings.EqualFold(dashReplacer.Replace(a), dashReplacer.Replace(b))
}

// couldSpoofManagedHeader reports whether a backend could mistake a client's header for one that the proxy or the route
// sets or removes. See isUnsafeHeaderName.
func (x *exchange) couldSpoofManagedHeader(name string) bool {
	alias := dashReplacer.Replace(name)
	if neverForwardedHeaders.Has(alias) || proxyManagedHeaders.Has(alias) || message.IsFramingHeader(alias) {
		return true
	}
	return modifiesAliasOf(x.policy, name) || modifiesAliasOf(x.backendPolicy, name)
}

// modifiesAliasOf reports whether policy, which may be nil, changes a request header that is another spelling of name.
func modifiesAliasOf(policy *model.RoutePolicy, name string) bool {
	if policy == nil {
		return false
	}
	return slices.ContainsFunc(policy.RequestHeaders, func(h model.Header) bool {
		return !strings.EqualFold(h.Name, name) && isHeaderAlias(h.Name, name)
	})
}
