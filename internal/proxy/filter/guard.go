package filter

import (
	"minato/internal/model"
	"minato/internal/route/table"
)

// adoptGuards records the other rules whose checks the request must pass; see table.Result.Guards. The smallest body
// size of all rules applies.
func (x *exchange) adoptGuards(guards []*table.Rule) {
	x.guards = guards
	for _, guard := range guards {
		limit := guard.Policy.MaxBody
		if limit > 0 && (x.policy.MaxBody == 0 || limit < x.policy.MaxBody) {
			policy := *x.policy
			policy.MaxBody = limit
			x.policy = &policy
		}
	}
}

// checkAllRules runs a check for the request's rule and then for its guards, until it has answered the request.
func (x *exchange) checkAllRules(check func(*exchange) bool) (answered bool) {
	answered = check(x)
	if len(x.guards) == 0 {
		return answered
	}

	rule, policy := x.rule, x.policy
	for i := 0; i < len(x.guards) && !answered; i++ {
		x.rule, x.policy = x.guards[i], x.guards[i].Policy
		answered = check(x)
	}
	x.rule, x.policy = rule, policy
	return answered
}

// externalAuth returns the settings of the auth server of the request's rule or of a guard, or nil if there is none.
// If several rules have such settings, they name the same server.
func (x *exchange) externalAuth() *model.ExternalAuth {
	if access := x.policy.Access; access != nil && access.External != nil {
		return access.External
	}
	for _, guard := range x.guards {
		if access := guard.Policy.Access; access != nil && access.External != nil {
			return access.External
		}
	}
	return nil
}

// applyGuardLogins treats the logins of the guards like the rule's own: the backend gets the auth server's headers
// instead of the client's, and no password.
func (x *exchange) applyGuardLogins() {
	for _, guard := range x.guards {
		access := guard.Policy.Access
		if access == nil {
			continue
		}
		if access.Basic != nil {
			x.out.Header.Del("Authorization")
		}
		x.copyAuthHeadersToBackend(access.External)
	}
}
