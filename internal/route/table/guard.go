package table

import (
	"cmp"
	"slices"
)

// A request can belong to several rules: backends read "/admin;x" in different ways, and a regular expression can hide
// another rule. One of these rules serves the request. The others become its guards, whose checks it must pass too.

// merge adds other, the result for another rule that the request could belong to. If mayServe is set, that rule takes
// the request over if its access control is stricter. Otherwise it does so only to block the request.
func (r *Result) merge(other Result, mayServe bool) {
	r.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
	other.SnippetRule = r.SnippetRule
	if other.Rule == nil || (r.Rule != nil && r.Rule.BlocksAll()) {
		return
	}

	// The backend's path must not depend on which of the two rules is chosen.
	isRewritten := r.Rule != nil && r.Rule.SnippetResult != nil && r.Rule.SnippetResult.PathRewritten
	mayServe = mayServe && !isRewritten && !other.Rule.isReroutedAfterSnippets()

	switch {
	case other.Rule.BlocksAll() || (mayServe && other.Rule.isStricterThan(r.Rule)):
		*r, other = other, *r
	case r.Rule == nil && other.Rule.IsProtected():
		r.rejectAsAmbiguous(other.Rule)
	}

	r.addGuard(other.Rule)
	for _, guard := range other.Guards {
		r.addGuard(guard)
	}
}

// isStricterThan reports whether r has all the access control of other, and more. Every protected rule is stricter than
// a nil rule.
func (r *Rule) isStricterThan(other *Rule) bool {
	if other == nil {
		return r.IsProtected()
	}
	return r.AtLeastAsStrict(other) && !other.AtLeastAsStrict(r)
}

// isReroutedAfterSnippets reports whether snippets ran for the request, and it is now rewritten or sent to a proxy_pass
// server.
func (r *Rule) isReroutedAfterSnippets() bool {
	result := r.SnippetResult
	return result != nil && (result.PathRewritten || len(r.Rewrite) > 0 || result.ProxyPass != nil)
}

// addGuard makes the request pass the checks of guard, which may be nil. It rejects the request if they cannot be
// combined with those that it must pass already.
func (r *Result) addGuard(guard *Rule) {
	if guard == nil || !guard.hasChecks() {
		return
	}

	anyRule := func(test func(*Rule) bool) bool {
		return (r.Rule != nil && test(r.Rule)) || slices.ContainsFunc(r.Guards, test)
	}
	switch {
	case anyRule(func(rule *Rule) bool { return rule.covers(guard) }):
	case guard.BlocksAll():
		r.Rule = guard
		r.Guards = nil
	case anyRule(guard.HasOtherPasswords):
		r.rejectAsAmbiguous(guard)
	default:
		r.Guards = append(slices.Clip(r.Guards), guard)
	}
}

// hasChecks reports whether the rule can refuse a request. In a taken-over class, a body size alone does not count,
// because every rule there has one by default.
func (r *Rule) hasChecks() bool {
	limitsSize := r.Policy.MaxBody > 0 && !r.ProxyConfig.IsTakenOver()
	return r.RestrictsAccess() || r.Policy.Limits != nil || limitsSize
}

// AdoptGuards adds the access control of the guards in next, the result of the same request after an update.
func (r *Result) AdoptGuards(next Result) {
	for _, guard := range next.Guards {
		// If the update replaces the passwords, the current ones stay until the update is complete.
		replacesPasswords := guard.HasOtherPasswords(r.Rule) || slices.ContainsFunc(r.Guards, guard.HasOtherPasswords)
		isCurrent := slices.ContainsFunc(r.Guards, func(current *Rule) bool { return current.AtLeastAsStrict(guard) })
		if !replacesPasswords && !isCurrent && !r.Rule.AtLeastAsStrict(guard) {
			r.addGuard(guard)
		}
	}
}

// covers reports whether a request that has passed the checks of r has also passed those of other. Equal rate limits
// are not enough for that: they must count the same requests.
func (r *Rule) covers(other *Rule) bool {
	if r.BlocksAll() {
		return true
	}

	a, b := r.Policy, other.Policy
	sameCounters := r.Source == other.Source && a.ProtectionConfigMap == b.ProtectionConfigMap
	coversRate := b.Limits == nil || (sameCounters && a.Limits != nil)
	coversSize := b.MaxBody == 0 || (a.MaxBody > 0 && a.MaxBody <= b.MaxBody)
	return coversRate && coversSize && r.AtLeastAsStrict(other)
}

// HasOtherPasswords reports whether two rules ask for the passwords of different Secrets. These checks cannot be
// combined, because a client sends only one password.
func (r *Rule) HasOtherPasswords(other *Rule) bool {
	a, b := r.Policy.Access, other.Policy.Access
	return a != nil && b != nil && a.Basic != nil && b.Basic != nil && !r.hasSamePasswords(other)
}

// rejectAsAmbiguous turns r into a 400 response, because the request could also belong to other, which may be nil.
func (r *Result) rejectAsAmbiguous(other *Rule) {
	r.Rule = cmp.Or(r.Rule, other).rejectionRule(ambiguousPathResponse)
	r.Guards = nil
}
