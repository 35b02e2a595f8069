package filter

import (
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// adoptGuards records the other rules whose checks the request must pass; see table.Result.Guards. The smallest body
// size of all rules applies.
func (x *exchange) adoptGuards(guards []*table.Rule) {
	for _, rule := range guards {
		x.guards = append(x.guards, guard{rule: rule})

		limit := rule.Policy.MaxBody
		if limit > 0 && (x.policy.MaxBody == 0 || limit < x.policy.MaxBody) {
			policy := *x.policy
			policy.MaxBody = limit
			x.policy = &policy
		}
	}
}

// guard is a rule whose checks the request must pass, with the response of its auth server.
type guard struct {
	rule               *table.Rule
	authResponseHeader message.Header // nil unless that server was asked
}

// checkAllRules runs a check for the request's rule and then for its guards, until it has answered the request.
func (x *exchange) checkAllRules(check func(*exchange) bool) (answered bool) {
	return check(x) || (len(x.guards) > 0 && x.checkGuards(check))
}

// checkGuards runs check for each guard as if it were the request's rule, until it has answered the request.
func (x *exchange) checkGuards(check func(*exchange) bool) (answered bool) {
	rule, policy, authResponseHeader := x.rule, x.policy, x.authResponseHeader
	for i := 0; i < len(x.guards) && !answered; i++ {
		g := &x.guards[i]
		x.rule, x.policy, x.authResponseHeader = g.rule, g.rule.Policy, g.authResponseHeader
		answered = check(x)
		g.authResponseHeader = x.authResponseHeader
	}

	x.rule, x.policy, x.authResponseHeader = rule, policy, authResponseHeader
	return answered
}

// applyGuardLogin treats the login of a guard like the rule's own: the backend gets the auth server's headers instead
// of the client's, and no password. It never answers the request.
func applyGuardLogin(x *exchange) bool {
	access := x.policy.Access
	if access == nil {
		return false
	}

	if access.Basic != nil {
		x.out.Header.Del("Authorization")
	}
	x.copyAuthHeadersToBackend(access.External)
	return false
}
