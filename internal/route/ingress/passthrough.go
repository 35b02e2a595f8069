package ingress

import (
	"fmt"

	"minato/internal/model"
)

// addPassthrough lets a backend terminate TLS if an Ingress with rules for the host asks for it. As in ingress-nginx,
// this counts for the whole host, and the backend is that of path "/", not that of a regular expression.
func (h *hostBuilder) addPassthrough(claims []*model.Ingress) {
	for _, i := range claims {
		if !i.Passthrough || !hasRulesForHost(i, h.key) {
			continue
		}
		switch root := h.lookupPath("/"); {
		case root != nil && root.Policy.StaticResponse != nil: // no backend: the host only redirects
		case root == nil || h.hostname == "" || (root.Type == model.PathRegex && root.OriginalPath != "/"):
			h.addFinding(i.Name, model.SettingIgnored.Findingf("annotation ssl-passthrough has no effect for %s, because it needs "+
				"a host and a backend for path /; TLS ends at the proxy", h.describeHost()))
		default:
			h.passthrough = passthroughRule(root, h.allRules())
		}
		return
	}
}

// passthroughRule returns the rule that leads all TLS connections of a host to the backend of root.
func passthroughRule(root *ruleBuilder, all []*ruleBuilder) *ruleBuilder {
	out := newBareRule(root.ingress)
	out.Passthrough = true
	out.Backends = root.Backends
	out.Policy = &model.RoutePolicy{HTTPSRedirect: model.RedirectNever}
	var protection model.UnsupportedProtection
	for _, r := range all {
		if r.FirstPool().Service != root.FirstPool().Service {
			continue
		}
		switch a := r.Policy.Access; {
		case r.FailsClosed():
			protection = r.protection
		case a == nil:
		case a == root.Policy.Access && a.Basic == nil && a.External == nil:
			out.Policy.Access = a // an address can be checked without reading requests
		default:
			protection.Annotations = []string{
				fmt.Sprintf("the access control of %s (impossible with ssl-passthrough)", r.Source)}
		}
	}

	out.failClosed(protection)
	return out
}
