package ingress

import (
	"fmt"

	"minato/internal/model"
)

// addPassthrough enables TLS passthrough if an Ingress with rules for the host asks for it. As in ingress-nginx, this
// applies to the whole host, and connections go to the backend that serves "/". Passthrough stays off if "/" is served
// only by a regex path such as "/(.*)".
func (h *hostBuilder) addPassthrough(ingresses []*model.Ingress) {
	for _, ing := range ingresses {
		if !ing.Passthrough || !hasRulesForHost(ing, h.key) {
			continue
		}

		root := h.lookupPath("/")
		switch {
		case root != nil && root.Policy.StaticResponse != nil:
			// The host only redirects, so there is no backend.
		case root == nil || h.hostname == "" || (root.Type == model.PathRegex && root.OriginalPath != "/"):
			h.addFinding(ing.Name, model.SettingIgnored.Findingf("annotation ssl-passthrough has no effect for %s, "+
				"because it needs a host and a backend for path /; TLS ends at the proxy", h.describeHost()))
		default:
			h.passthrough = passthroughRule(root, h.allRules())
		}
		return // only the first Ingress that asks for passthrough counts
	}
}

// passthroughRule returns the rule that forwards all TLS connections of a host to the backend of root, the rule for
// "/". Passthrough fails closed if any rule for the same Service has access control, such as a password, that needs the
// HTTP request.
func passthroughRule(root *ruleBuilder, rules []*ruleBuilder) *ruleBuilder {
	passthrough := newBareRule(root.ingress)
	passthrough.Passthrough = true
	passthrough.Backends = root.Backends
	passthrough.Policy = &model.RoutePolicy{HTTPSRedirect: model.RedirectNever}

	// Passthrough connections reach the Service without passing its HTTP rules. Look for access control in those rules
	// that the connections would bypass.
	var bypassed []*ruleBuilder
	for _, r := range rules {
		if r.FirstPool().Service == root.FirstPool().Service {
			bypassed = append(append(bypassed, r), r.duplicates...)
		}
	}

	var protection model.UnsupportedProtection
	for _, r := range bypassed {
		access := r.Policy.Access
		switch {
		case r.FailsClosed():
			protection = r.unsupportedProtection
		case access == nil:
			// Nothing to enforce.
		case access == root.Policy.Access && access.Basic == nil && access.External == nil:
			passthrough.Policy.Access = access // source addresses can be checked without reading requests
		default:
			protection.Annotations = []string{
				fmt.Sprintf("the access control of %s (impossible with ssl-passthrough)", r.Source),
			}
		}
	}

	passthrough.failClosed(protection)
	return passthrough
}
