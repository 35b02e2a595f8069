package filter

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// applyBackendPolicy changes the request as the filters of the chosen backend want it. Mirrors do not get these changes.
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

// modifyRequest changes the host and the header for the backend as a route wants it.
func (x *exchange) modifyRequest(policy *model.RoutePolicy) {
	if len(policy.Host) > 0 {
		x.out.Host = x.expandTemplate(policy.Host)
	}
	if len(policy.RequestHeaders) == 0 {
		return
	}
	x.modifyHeader(&x.out.Header, policy.RequestHeaders)
	if host, set := x.out.Header.Lookup("Host"); set {
		x.out.Host = host
		x.out.Header.Del("Host")
	}
}

// modifyHeader sets, appends to and removes fields as the Gateway API defines it.
func (x *exchange) modifyHeader(h *message.Header, changes []model.Header) {
	for _, change := range changes {
		field := message.Field{Name: change.Name, Value: x.expandTemplate(change.Value)}
		if change.Add && field.Is("Set-Cookie") { // it is no list
			*h = append(*h, field)
			continue
		}

		if change.Add {
			separator := ","
			if field.Is("Cookie") {
				separator = "; "
			}
			*h = append(*h, field)
			field.Value = h.JoinWith(field.Name, separator)
		}

		h.Del(field.Name)
		if field.Value != "" {
			*h = append(*h, field)
		}
	}
}

var dashReplacer = strings.NewReplacer("_", "-", ".", "-")

// isHeaderAlias reports whether some backends take two names of headers for the same.
func isHeaderAlias(a, b string) bool {
	return len(a) == len(b) && strings.EqualFold(dashReplacer.Replace(a), dashReplacer.Replace(b))
}

// aliasesManagedHeader reports whether a backend could take a client's header for one that the proxy or the route decides about.
// See unforwarded.
func (x *exchange) aliasesManagedHeader(name string) bool {
	alias := dashReplacer.Replace(name)
	changes := func(p *model.RoutePolicy) bool {
		return p != nil && slices.ContainsFunc(p.RequestHeaders, func(h model.Header) bool {
			return !strings.EqualFold(h.Name, name) && isHeaderAlias(h.Name, name)
		})
	}
	return neverForwardedHeaders.Has(alias) || proxyManagedHeaders.Has(alias) || message.IsFramingHeader(alias) ||
		changes(x.policy) || changes(x.backendPolicy)
}
