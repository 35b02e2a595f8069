package table

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"minato/internal/model"
)

// FailsClosed reports whether the rule rejects all requests, because it asks for protection that minato cannot provide.
func (r *Rule) FailsClosed() bool { return r.FailClosedReason != "" }

// BlocksAll reports whether the rule deliberately keeps all requests from its backends.
func (r *Rule) BlocksAll() bool { return r.FailsClosed() || r.ResponseBlocksAccess }

// RestrictsAccess reports whether the rule keeps at least some requests from its backends.
func (r *Rule) RestrictsAccess() bool { return r.BlocksAll() || r.Policy.RestrictsAccess() }

// IsProtected reports whether the rule's owner has asked for a check of its requests. The body size of an Ingress does
// not count, because users mostly set it to allow more than their class does.
func (r *Rule) IsProtected() bool {
	policy := r.Policy
	return r.RestrictsAccess() || policy.Limits != nil || policy.ProtectionConfigMap != "" || policy.Snippet.MayReject()
}

// AtLeastAsStrict reports whether r is certain to reject every request that other rejects.
func (r *Rule) AtLeastAsStrict(other *Rule) bool {
	a, b := r.Policy.Access, other.Policy.Access
	switch {
	case r.BlocksAll() || !other.RestrictsAccess():
		return true
	case other.BlocksAll() || a == nil:
		return false
	case (a == b || reflect.DeepEqual(a, b)) && r.usesAuthServerLike(other):
		return true
	}

	// Otherwise r must have each of other's checks, at least as strict. r must not use "satisfy any", which lets a client
	// pass just one check.
	coversAllowlist := len(b.Allow) == 0 || (len(a.Allow) > 0 && model.PrefixesCover(b.Allow, a.Allow))
	coversBasicAuth := b.Basic == nil || (a.Basic != nil && r.hasSamePasswords(other))
	coversExternalAuth := b.External == nil ||
		(a.External != nil && externalAuthAtLeastAsStrict(a.External, b.External) && r.usesAuthServerLike(other))
	return !a.SatisfyAny && coversAllowlist && model.PrefixesCover(a.Deny, b.Deny) &&
		coversBasicAuth && coversExternalAuth
}

// hasSamePasswords reports whether two rules with basic authentication use the same Secret.
func (r *Rule) hasSamePasswords(other *Rule) bool {
	return r.Source.Namespace == other.Source.Namespace && r.Policy.Access.Basic.Secret == other.Policy.Access.Basic.Secret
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

	// A filter without a list takes all headers.
	if b.Filter != nil && len(b.ResponseHeaders) == 0 {
		return len(a.ResponseHeaders) == 0
	}
	for _, name := range b.ResponseHeaders {
		if !slices.Contains(a.ResponseHeaders, name) {
			return false
		}
	}
	return true
}

// usesAuthServerLike compares the parts of a login that are outside a rule's access control: the pool, the values of
// variables, the headers of a filter that comes first, and the headers that a snippet takes from the answer. other must
// have access control.
func (r *Rule) usesAuthServerLike(other *Rule) bool {
	auth := other.Policy.Access.External
	if auth != nil && r.expandsDifferently(other, auth) {
		return false
	}

	afterHeaderFilter := auth != nil && auth.Filter != nil && auth.Filter.AfterHeaderFilter
	sameHeaders := !afterHeaderFilter || reflect.DeepEqual(r.Policy.RequestHeaders, other.Policy.RequestHeaders)

	isMissingIdentity := func(wanted model.Header) bool {
		isSame := func(h model.Header) bool { return reflect.DeepEqual(h, wanted) }
		return wanted.Value.UsesAuthResponse() && !slices.ContainsFunc(r.Policy.RequestHeaders, isSame)
	}
	return sameHeaders && r.SameAuthPool(other) && !slices.ContainsFunc(other.Policy.RequestHeaders, isMissingIdentity)
}

// expandsDifferently reports whether two rules would ask an auth server different questions, because its request has a
// variable such as $ingress_name or $1.
func (r *Rule) expandsDifferently(other *Rule, auth *model.ExternalAuth) bool {
	parts := slices.Concat(auth.Path, auth.RequestRedirect)
	for _, header := range auth.RequestHeaders {
		parts = append(parts, header.Value...)
	}

	return slices.ContainsFunc(parts, func(part model.TemplatePart) bool {
		switch name := part.Variable; {
		case r.ownValue(name) != other.ownValue(name):
			return true
		case model.IsCaptureGroup(name): // a snippet's condition can capture too
			return r.OriginalPath != other.OriginalPath || r.snippetTexts() != other.snippetTexts()
		case strings.HasPrefix(name, model.MapVariablePrefix): // a map can read any other variable
			return r.Source != other.Source || r.OriginalPath != other.OriginalPath
		case strings.HasPrefix(name, model.SetVariablePrefix): // the value is known only once the snippets have run
			return (r.SnippetResult == nil || other.SnippetResult == nil) && r.Policy.Snippet != other.Policy.Snippet
		}
		return false
	})
}

// snippetTexts returns the source of the rule's own snippet, and of its host's.
func (r *Rule) snippetTexts() (texts [2]string) {
	for i, rule := range []*Rule{r, r.ServerBlock} {
		if rule != nil && rule.Policy.Snippet != nil {
			texts[i] = rule.Policy.Snippet.Raw
		}
	}
	return texts
}

// ownValue returns the value that the rule or its snippets give a variable. It is "" if they give it none, as when it
// comes from the request's path.
func (r *Rule) ownValue(name string) string {
	result := cmp.Or(r.SnippetResult, &emptySnippetResult)
	isFromPath := result.isPathVariable(name) && !result.PathRewritten

	value, ok := r.SnippetResult.Variable(name)
	if !ok || isFromPath {
		value, _ = r.Variable(name)
	}
	return value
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
