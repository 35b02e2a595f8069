package table

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"minato/internal/model"
)

// FailsClosed reports whether all requests are refused, because the rule asks for protection that minato cannot give.
func (r *Rule) FailsClosed() bool { return r.FailClosedReason != "" }

// BlocksAll reports whether all requests are kept from the backends on purpose.
func (r *Rule) BlocksAll() bool { return r.FailsClosed() || r.ResponseBlocksAccess }

// RestrictsAccess reports whether some requests are kept from the backends.
func (r *Rule) RestrictsAccess() bool { return r.BlocksAll() || r.Policy.RestrictsAccess() }

// AtLeastAsStrict reports whether r surely keeps out all the requests that o does.
func (r *Rule) AtLeastAsStrict(o *Rule) bool {
	a, b := r.Policy.Access, o.Policy.Access
	switch {
	case r.BlocksAll() || !o.RestrictsAccess():
		return true
	case o.BlocksAll() || a == nil:
		return false
	case (a == b || reflect.DeepEqual(a, b)) && r.SameAuthPool(o):
		return true
	}

	allow := len(b.Allow) == 0 || (len(a.Allow) > 0 && model.PrefixesCover(b.Allow, a.Allow))
	basic := b.Basic == nil || (a.Basic != nil && r.Source.Namespace == o.Source.Namespace &&
		a.Basic.Secret == b.Basic.Secret)
	external := b.External == nil || (a.External != nil && externalAuthCovers(a.External, b.External) && r.SameAuthPool(o))
	return !a.SatisfyAny && allow && model.PrefixesCover(a.Deny, b.Deny) && basic && external
}

// externalAuthCovers reports whether a server for authentication gets the same question by a as by b, and its backends no
// further headers of the client.
func externalAuthCovers(a, b *model.ExternalAuth) bool {
	return a.Host == b.Host && a.HTTPS == b.HTTPS && a.Method == b.Method && slices.Equal(a.Path, b.Path) &&
		reflect.DeepEqual(a.RequestHeaders, b.RequestHeaders) && reflect.DeepEqual(a.Filter, b.Filter) &&
		(a.Cache == nil || reflect.DeepEqual(a.Cache, b.Cache)) &&
		!slices.ContainsFunc(b.ResponseHeaders, func(name string) bool { return !slices.Contains(a.ResponseHeaders, name) })
}

// SameAuthPool reports whether two rules have the same AuthPool, or none.
func (r *Rule) SameAuthPool(other *Rule) bool {
	return r.AuthPool.OrZero() == other.AuthPool.OrZero()
}

// SameLocation reports whether two results of look-ups come from the same path of the same object, and from the same
// part of its snippets. Either may be nil.
func (r *Rule) SameLocation(o *Rule) bool {
	if r == nil || o == nil {
		return r == o
	}
	a := cmp.Or(r.SnippetResult, &emptySnippetResult)
	b := cmp.Or(o.SnippetResult, &emptySnippetResult)
	return r.Source == o.Source && r.Index == o.Index && r.OriginalPath == o.OriginalPath &&
		r.BlocksAll() == o.BlocksAll() &&
		a.AnsweredBy == b.AnsweredBy && a.ProxyPass == b.ProxyPass
}

var emptySnippetResult SnippetResult

// keepStricter takes the stricter of two results. If neither is, it refuses the request, and returns false.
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

// requireSameRule keeps the result if another one has the same rule, and no more protection. Otherwise it refuses the request,
// and returns false.
func (r *Result) requireSameRule(other Result) bool {
	same := r.Rule.SameLocation(other.Rule) && (other.Rule == nil || r.Rule.AtLeastAsStrict(other.Rule))
	r.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
	if !same {
		r.rejectAsAmbiguous(other)
	}
	return same
}

// rejectAsAmbiguous answers a request whose readings have two results.
func (r *Result) rejectAsAmbiguous(other Result) {
	r.Rule = cmp.Or(r.Rule, other.Rule).rejectionRule(ambiguousPathResponse)
	r.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
}

// stricterResult chooses between the results for two readings of a path. A rule that keeps requests out also gets those
// that only some backends would read as its path. ok is false if neither protection includes the other.
func stricterResult(first, other Result) (stricter Result, ok bool) {
	a, b := first.Rule, other.Rule
	switch {
	case b == nil || !b.RestrictsAccess() || (a != nil && a.AtLeastAsStrict(b)):
		return first, true
	// its path is made of the other reading
	case !b.BlocksAll() && b.SnippetResult != nil && (b.SnippetResult.Rewritten || len(b.Rewrite) > 0):
	case !b.BlocksAll() && ((a != nil && a.SnippetResult != nil && a.SnippetResult.Rewritten) ||
		(b.SnippetResult != nil && b.SnippetResult.ProxyPass != nil)):
	case a == nil || b.AtLeastAsStrict(a):
		return other, true
	}
	return Result{}, false
}

func (r *Rule) isBlockedByHeader(value Variables) bool {
	for _, b := range r.HeaderBlocks {
		if b.Pattern.MatchString(value(b.Variable)) || b.Pattern.MatchString(value(AllValuesPrefix+b.Variable)) {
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

// HasAmbiguousPath reports whether a look-up has refused a request because of the readings of its path. r may be nil.
func (r *Rule) HasAmbiguousPath() bool {
	return r != nil && r.Policy.StaticResponse == ambiguousPathResponse
}

// rejectionRule returns a rule that answers one request for r with an error.
func (r *Rule) rejectionRule(response *model.StaticResponse) *Rule {
	rejection := &Rule{
		Match:                r.Match,
		Source:               r.Source,
		Host:                 r.Host,
		OriginalPath:         r.OriginalPath,
		Default:              r.Default,
		HSTS:                 r.HSTS,
		Controller:           r.Controller,
		ResponseBlocksAccess: true,
		Policy:               &model.RoutePolicy{StaticResponse: response},
	}
	rejection.Conditions = nil
	return rejection
}
