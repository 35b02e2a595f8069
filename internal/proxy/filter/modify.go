package filter

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// applyShare changes the request as the filters of the chosen backend want it. Mirrors do not get these changes.
func applyShare(x *exchange) bool {
	if x.share == nil {
		return false
	}
	if change := x.share.PathModifier; change != nil {
		x.out.Path = x.rule.ApplyPathChange(x.path, change)
	}
	x.modifyRequest(x.share)
	return false
}

// modifyRequest changes the host and the header for the backend as a route wants it.
func (x *exchange) modifyRequest(p *model.RoutePolicy) {
	if len(p.Host) > 0 {
		x.out.Host = x.expand(p.Host)
	}
	if len(p.RequestHeaders) == 0 {
		return
	}
	x.modify(&x.out.Header, p.RequestHeaders)
	if host, set := x.out.Header.Lookup("Host"); set {
		x.out.Host = host
		x.out.Header.Del("Host")
	}
}

// modify sets, appends to and removes fields as the Gateway API defines it.
func (x *exchange) modify(h *message.Header, changes []model.Header) {
	for _, c := range changes {
		f := message.Field{Name: c.Name, Value: x.expand(c.Value)}
		if c.Add && f.Is("Set-Cookie") { // it is no list
			*h = append(*h, f)
			continue
		}

		if c.Add {
			separator := ","
			if f.Is("Cookie") {
				separator = "; "
			}
			*h = append(*h, f)
			f.Value = h.JoinWith(f.Name, separator)
		}

		h.Del(f.Name)
		if f.Value != "" {
			*h = append(*h, f)
		}
	}
}

var dashes = strings.NewReplacer("_", "-", ".", "-")

// sameToBackends reports whether some backends take two names of headers for the same.
func sameToBackends(a, b string) bool {
	return len(a) == len(b) && strings.EqualFold(dashes.Replace(a), dashes.Replace(b))
}

// aliasesOwn reports whether a backend could take a client's header for one that the proxy or the route decides about.
// See unforwarded.
func (x *exchange) aliasesOwn(name string) bool {
	alias := dashes.Replace(name)
	changes := func(p *model.RoutePolicy) bool {
		return p != nil && slices.ContainsFunc(p.RequestHeaders, func(h model.Header) bool {
			return !strings.EqualFold(h.Name, name) && sameToBackends(h.Name, name)
		})
	}
	return dropped.Has(alias) || replaced.Has(alias) || message.IsFramingHeader(alias) ||
		changes(x.policy) || changes(x.share)
}
