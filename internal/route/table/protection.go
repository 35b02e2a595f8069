package table

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"minato/internal/model"
)

// FailsClosed reports whether the rule rejects all requests, because it asks for protection that minato cannot provide.
func (r *Rule) FailsClosed() bool { return r.FailClosedReason != "" }

// BlocksAll reports whether the rule deliberately keeps all requests from its backends.
func (r *Rule) BlocksAll() bool { return r.FailsClosed() || r.ResponseBlocksAccess }

// RestrictsAccess reports whether the rule keeps at least some requests from its backends.
func (r *Rule) RestrictsAccess() bool { return r.BlocksAll() || r.Policy.RestrictsAccess() }

// AtLeastAsStrict reports whether r is certain to reject every request that other rejects.
func (r *Rule) AtLeastAsStrict(other *Rule) bool {
	a, b := r.Policy.Access, other.Policy.Access
	switch {
	case r.BlocksAll() || !other.RestrictsAccess():
		return true
	case other.BlocksAll() || a == nil:
		return false
	case (a == b || reflect.DeepEqual(a, b)) && r.SameAuthPool(other):
		return true
	}

	// Otherwise r must have each of other's checks, at least as strict. r must not use "satisfy any", which lets a client
	// pass just one check.
	coversAllowlist := len(b.Allow) == 0 || (len(a.Allow) > 0 && model.PrefixesCover(b.Allow, a.Allow))
	coversBasicAuth := b.Basic == nil ||
		(a.Basic != nil && r.Source.Namespace == other.Source.Namespace && a.Basic.Secret == b.Basic.Secret)
	coversExternalAuth := b.External == nil ||
		(a.External != nil && externalAuthAtLeastAsStrict(a.External, b.External) && r.SameAuthPool(other))
	return !a.SatisfyAny && coversAllowlist && model.PrefixesCover(a.Deny, b.Deny) &&
		coversBasicAuth && coversExternalAuth
}

// hasRouteLimits reports whether the ConfigMap of a Gateway API route limits the rule's rate or body size.
func (r *Rule) hasRouteLimits() bool {
	return r.Policy.ProtectionConfigMap != "" && (r.Policy.Limits != nil || r.Policy.MaxBody > 0)
}

// covers reports whether r can replace other: it is at least as strict, and has the limits of other's ConfigMap. The
// limits of an Ingress do not count, because ingress-nginx applies them to only one interpretation of a path.
func (r *Rule) covers(other *Rule) bool {
	if r.BlocksAll() || !other.hasRouteLimits() {
		return r.AtLeastAsStrict(other)
	}

	a, b := r.Policy, other.Policy
	coversRate := b.Limits == nil || (a.Limits != nil && a.Limits.Equal(b.Limits))
	coversSize := b.MaxBody == 0 || (a.MaxBody > 0 && a.MaxBody <= b.MaxBody)
	return coversRate && coversSize && r.AtLeastAsStrict(other)
}

// externalAuthAtLeastAsStrict reports whether a is at least as strict as b. Both must send the same request to the
// authentication server. Also, a must take all the headers from the response that b takes, so that clients cannot forge
// them.
func externalAuthAtLeastAsStrict(a, b *model.ExternalAuth) bool {
	sameRequest := a.Host == b.Host && a.HTTPS == b.HTTPS && a.Method == b.Method && slices.Equal(a.Path, b.Path) &&
		reflect.DeepEqual(a.RequestHeaders, b.RequestHeaders) && reflect.DeepEqual(a.Filter, b.Filter)
	if !sameRequest {
		return false
	}
	// If a caches the server's answers, b must cache them in the same way.
	if a.Cache != nil && !reflect.DeepEqual(a.Cache, b.Cache) {
		return false
	}

	for _, name := range b.ResponseHeaders {
		if !slices.Contains(a.ResponseHeaders, name) {
			return false
		}
	}
	return true
}

// SameAuthPool reports whether two rules have the same AuthPool, or none.
func (r *Rule) SameAuthPool(other *Rule) bool {
	return r.AuthPool.OrZero() == other.AuthPool.OrZero()
}

// SameLocation reports whether two rules returned by lookups come from the same path of the same object, and from the
// same block of its snippets. Either rule may be nil.
func (r *Rule) SameLocation(other *Rule) bool {
	if r == nil || other == nil {
		return r == other
	}

	a := cmp.Or(r.SnippetResult, &emptySnippetResult)
	b := cmp.Or(other.SnippetResult, &emptySnippetResult)
	samePath := r.Source == other.Source && r.Index == other.Index && r.OriginalPath == other.OriginalPath
	sameBlock := a.AnsweredBy == b.AnsweredBy && a.ProxyPass == b.ProxyPass
	return samePath && sameBlock && r.BlocksAll() == other.BlocksAll()
}

var emptySnippetResult SnippetResult

// keepStricter replaces r with the stricter of r and other. If it cannot choose one, it rejects the request and returns
// false.
func (r *Result) keepStricter(other Result) bool {
	stricter, ok := stricterResult(*r, other)
	if !ok {
		r.rejectAsAmbiguous(other)
		return false
	}

	stricter.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
	*r = stricter
	return true
}

// requireSameRule checks that another interpretation of the path gave the same rule as r, without stricter access
// control. If not, it turns r into a 400 response and returns false.
func (r *Result) requireSameRule(other Result) bool {
	same := r.Rule.SameLocation(other.Rule) && (other.Rule == nil || r.Rule.AtLeastAsStrict(other.Rule))
	r.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
	if !same {
		r.rejectAsAmbiguous(other)
	}
	return same
}

// rejectAsAmbiguous turns r into a 400 response, because another interpretation of the path gave a conflicting result.
func (r *Result) rejectAsAmbiguous(other Result) {
	r.Rule = cmp.Or(r.Rule, other.Rule).rejectionRule(ambiguousPathResponse)
	r.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
}

// stricterResult returns the result with the stricter access control and limits, given the results for two
// interpretations of a path. The stricter one wins even if few backends would interpret the path that way. ok is false
// if neither result is safe to use.
func stricterResult(first, other Result) (stricter Result, ok bool) {
	a, b := first.Rule, other.Rule
	// Keep the first result if the other rule adds no restriction.
	if b == nil || (!b.RestrictsAccess() && !b.hasRouteLimits()) {
		return first, true
	}
	if a != nil && a.covers(b) {
		return first, true
	}

	// If either result rewrites the path or uses proxy_pass, the backend would get a different path depending on the
	// choice. Reject the request, unless the other rule blocks it anyway.
	firstRewritten := a != nil && a.SnippetResult != nil && a.SnippetResult.PathRewritten
	if !b.BlocksAll() && (firstRewritten || b.isReroutedAfterSnippets()) {
		return Result{}, false
	}

	// Use the other result if it is at least as strict. Otherwise neither rule covers the checks of the other.
	if a == nil || b.covers(a) {
		return other, true
	}
	return Result{}, false
}

// isReroutedAfterSnippets reports whether snippets ran for the request, and it is now rewritten or sent to a proxy_pass
// server.
func (r *Rule) isReroutedAfterSnippets() bool {
	result := r.SnippetResult
	return result != nil && (result.PathRewritten || len(r.Rewrite) > 0 || result.ProxyPass != nil)
}

func (r *Rule) isBlockedByHeader(vars Variables) bool {
	for _, block := range r.HeaderDenyRules {
		// Check both the header's first value, and all its values joined together.
		if block.Pattern.MatchString(vars(block.Variable)) {
			return true
		}
		if block.Pattern.MatchString(vars(AllValuesPrefix + block.Variable)) {
			return true
		}
	}
	return false
}

func errorResponse(status int, title, text string) *model.StaticResponse {
	return &model.StaticResponse{
		Status: status,
		Body:   model.Template{{Literal: fmt.Sprintf("%d %s\n%s\n", status, title, text)}},
	}
}

var ambiguousPathResponse = errorResponse(400, "Bad Request", "The path is ambiguous.")

// HasAmbiguousPath reports whether r is the rule with which a lookup rejects an ambiguous path. r may be nil.
func (r *Rule) HasAmbiguousPath() bool {
	return r != nil && r.Policy.StaticResponse == ambiguousPathResponse
}

// rejectionRule returns a rule that replaces r for a single request, and answers it with an error response.
func (r *Rule) rejectionRule(response *model.StaticResponse) *Rule {
	rejection := &Rule{
		Match:                r.Match,
		Source:               r.Source,
		Host:                 r.Host,
		OriginalPath:         r.OriginalPath,
		IsDefault:            r.IsDefault,
		HSTS:                 r.HSTS,
		ProxyConfig:          r.ProxyConfig,
		ResponseBlocksAccess: true,
		Policy:               &model.RoutePolicy{StaticResponse: response},
	}
	rejection.Conditions = nil
	return rejection
}
