package gateway

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// compileListenerAuth returns the checks for the ExternalAuth filters of a listener.
func compileListenerAuth(gw *model.Gateway, listener *model.Listener) []table.ListenerAuth {
	var checks []table.ListenerAuth
	for _, auth := range listener.Auth {
		rule := &table.Rule{Source: listener.Ref.Owner, Policy: model.DefaultRoutePolicy}
		if auth.Server.Problem == nil {
			rule.AuthPool = new(backendPool(auth.Server, gatewayUpstreamDefaults(gw, rule.Policy)))
		}
		checks = append(checks, table.ListenerAuth{ListenerAuth: auth, Rule: rule})
	}
	return checks
}

// listenerAuthRules returns the rules that refer to the ExternalAuth servers of the listeners of gw, which may be nil.
func listenerAuthRules(gw *model.Gateway) []*table.Rule {
	if gw == nil {
		return nil
	}

	var rules []*table.Rule
	for _, listener := range gw.AllListeners() {
		if !listener.Valid {
			continue
		}
		for _, check := range compileListenerAuth(gw, listener) {
			rules = append(rules, check.Rule)
		}
	}
	return rules
}
