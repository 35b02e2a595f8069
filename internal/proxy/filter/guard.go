package filter

import (
	"net/http"
	"slices"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// adoptGuards records the other rules whose checks the request must pass; see table.Result.Guards. The smallest body
// size of all rules applies.
func (x *exchange) adoptGuards(guards []*table.Rule) {
	for _, rule := range guards {
		x.guards = append(x.guards, guard{rule: rule, policy: x.remainingChecks(rule)})

		limit := rule.Policy.MaxBody
		if limit > 0 && (x.policy.MaxBody == 0 || limit < x.policy.MaxBody) {
			policy := *x.policy
			policy.MaxBody = limit
			x.policy = &policy
		}
	}
}

// remainingChecks returns the policy of a guard, without its access control if an earlier rule has all of that. An auth
// server that is asked twice could return two different tokens.
func (x *exchange) remainingChecks(rule *table.Rule) *model.RoutePolicy {
	hasSameChecks := func(g guard) bool { return g.rule.AtLeastAsStrict(rule) }
	if rule.Policy.Access == nil || !(x.rule.AtLeastAsStrict(rule) || slices.ContainsFunc(x.guards, hasSameChecks)) {
		return rule.Policy
	}

	policy := *rule.Policy
	policy.Access = nil
	return &policy
}

// guard is a rule whose checks the request must pass, with the response of its auth server.
type guard struct {
	rule               *table.Rule
	policy             *model.RoutePolicy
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
		x.rule, x.policy, x.authResponseHeader = g.rule, g.policy, g.authResponseHeader
		answered = check(x)
		g.authResponseHeader = x.authResponseHeader
	}

	x.rule, x.policy, x.authResponseHeader = rule, policy, authResponseHeader
	return answered
}

func asksForPassword(x *exchange) bool { return x.policy.Access != nil && x.policy.Access.Basic != nil }

// applyGuardLogins treats the logins of the guards like the rule's own: the backend gets the auth servers' headers
// instead of the client's. If the servers disagree about a header, the request is rejected, because the backend would
// take one server's user for the other's.
func (x *exchange) applyGuardLogins() (answered bool) {
	if x.errorPageStatus == 0 && x.loginsDisagree() { // an error page follows a login that has failed, too
		return x.reject(model.CauseBadRequest, http.StatusBadRequest, "The path is ambiguous.")
	}

	return x.checkGuards(func(x *exchange) bool {
		x.applyLogin(&x.out.Header)
		return false
	})
}

// loginsDisagree reports whether one rule's login would change or remove a header that another has set.
func (x *exchange) loginsDisagree() bool {
	applyAnswer := func(h *message.Header) {
		isExempt := x.policy.Access != nil && x.policy.Access.SatisfyAny && x.authResponseHeader == nil
		if !isExempt {
			x.applyLogin(h)
		}
	}

	var merged message.Header
	x.checkAllRules(func(*exchange) bool {
		applyAnswer(&merged)
		return false
	})

	return x.checkAllRules(func(*exchange) bool {
		own := merged.Clone()
		applyAnswer(&own)
		return slices.ContainsFunc(slices.Concat(merged, own), func(f message.Field) bool {
			return !f.Is("Set-Cookie") && own.Join(f.Name) != merged.Join(f.Name)
		})
	})
}

// applyLogin replaces all headers of h that the rule takes from its auth server, including those that a snippet sets.
func (x *exchange) applyLogin(h *message.Header) {
	access := x.policy.Access
	if access == nil {
		return
	}

	for _, header := range x.policy.RequestHeaders {
		if header.Value.UsesAuthResponse() {
			setOrDeleteHeader(h, header.Name, x.expandTemplate(header.Value))
		}
	}
	x.copyAuthHeaders(h, access.External)
}
