package table

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"minato/internal/model"
)

// Closed reports whether all requests are refused, because the rule asks for protection that minato cannot give.
func (r *Rule) Closed() bool { return r.ClosedBecause != "" }

// Stops reports whether all requests are kept from the backends on purpose.
func (r *Rule) Stops() bool { return r.Closed() || r.AnswerProtects }

// Restricts reports whether some requests are kept from the backends.
func (r *Rule) Restricts() bool { return r.Stops() || r.Policy.Restricts() }

// Covers reports whether r surely keeps out all the requests that o does.
func (r *Rule) Covers(o *Rule) bool {
	a, b := r.Policy.Access, o.Policy.Access
	switch {
	case r.Stops() || !o.Restricts():
		return true
	case o.Stops() || a == nil:
		return false
	case (a == b || reflect.DeepEqual(a, b)) && r.SameAuthPool(o):
		return true
	}
	allow := len(b.Allow) == 0 || len(a.Allow) > 0 && model.Covers(b.Allow, a.Allow)
	basic := b.Basic == nil || a.Basic != nil && r.Source.Namespace == o.Source.Namespace &&
		a.Basic.Secret == b.Basic.Secret
	external := b.External == nil || a.External != nil && asksTheSame(a.External, b.External) && r.SameAuthPool(o)
	return !a.Any && allow && model.Covers(a.Deny, b.Deny) && basic && external
}

// asksTheSame reports whether a server for authentication gets the same question by a as by b, and its backends no
// further headers of the client.
func asksTheSame(a, b *model.ExternalAuth) bool {
	return a.Host == b.Host && a.HTTPS == b.HTTPS && a.Method == b.Method && slices.Equal(a.Path, b.Path) &&
		reflect.DeepEqual(a.Set, b.Set) && reflect.DeepEqual(a.Filter, b.Filter) &&
		(a.Cache == nil || reflect.DeepEqual(a.Cache, b.Cache)) &&
		!slices.ContainsFunc(b.Headers, func(name string) bool { return !slices.Contains(a.Headers, name) })
}

// SameAuthPool reports whether two rules have the same AuthPool, or none.
func (r *Rule) SameAuthPool(o *Rule) bool {
	return r.AuthPool.OrZero() == o.AuthPool.OrZero()
}

// SamePlace reports whether two results of look-ups come from the same path of the same object, and from the same
// part of its snippets. Either may be nil.
func (r *Rule) SamePlace(o *Rule) bool {
	if r == nil || o == nil {
		return r == o
	}
	a, b := cmp.Or(r.Run, &noRun), cmp.Or(o.Run, &noRun)
	return r.Source == o.Source && r.Index == o.Index && r.Written == o.Written && r.Stops() == o.Stops() &&
		a.Where == b.Where && a.Pass == b.Pass
}

var noRun Run

// tighten takes the stricter of two results. If neither is, it refuses the request, and returns false.
func (r *Result) tighten(other Result) bool {
	stricter, ok := stricterOf(*r, other)
	if !ok {
		r.refuse(other)
		return false
	}
	stricter.Snippets = cmp.Or(r.Snippets, other.Snippets)
	*r = stricter
	return true
}

// confirm keeps the result if another one has the same rule, and no more protection. Otherwise it refuses the request,
// and returns false.
func (r *Result) confirm(other Result) bool {
	same := r.Rule.SamePlace(other.Rule) && (other.Rule == nil || r.Rule.Covers(other.Rule))
	if r.Snippets = cmp.Or(r.Snippets, other.Snippets); !same {
		r.refuse(other)
	}
	return same
}

// refuse answers a request whose readings have two results.
func (r *Result) refuse(other Result) {
	r.Rule = cmp.Or(r.Rule, other.Rule).refusal(ambiguous)
	r.Snippets = cmp.Or(r.Snippets, other.Snippets)
}

// stricterOf chooses between the results for two readings of a path. A rule that keeps requests out also gets those
// that only some backends would read as its path. ok is false if neither protection includes the other.
func stricterOf(first, other Result) (stricter Result, ok bool) {
	switch a, b := first.Rule, other.Rule; {
	case b == nil || !b.Restricts() || a != nil && a.Covers(b):
		return first, true
	case !b.Stops() && b.Run != nil && (b.Run.Rewritten || len(b.Rewrite) > 0): // its path is made of the other reading
	case !b.Stops() && (a != nil && a.Run != nil && a.Run.Rewritten || b.Run != nil && b.Run.Pass != nil):
	case a == nil || b.Covers(a):
		return other, true
	}
	return Result{}, false
}

func (r *Rule) blocks(value Variables) bool {
	for _, b := range r.Blocks {
		if b.Pattern.MatchString(value(b.Variable)) || b.Pattern.MatchString(value(AllFields+b.Variable)) {
			return true
		}
	}
	return false
}

func errorAnswer(status int, title, text string) *model.Answer {
	return &model.Answer{Status: status, Body: model.Text{{Literal: fmt.Sprintf("%d %s\n%s\n", status, title, text)}}}
}

var ambiguous = errorAnswer(400, "Bad Request", "The path is ambiguous.")

// Ambiguous reports whether a look-up has refused a request because of the readings of its path. r may be nil.
func (r *Rule) Ambiguous() bool { return r != nil && r.Policy.Answer == ambiguous }

// refusal returns a rule that answers one request for r with an error.
func (r *Rule) refusal(answer *model.Answer) *Rule {
	out := &Rule{Match: r.Match, Source: r.Source, Host: r.Host, Written: r.Written, Default: r.Default, HSTS: r.HSTS,
		Controller: r.Controller, AnswerProtects: true,
		Policy: &model.RoutePolicy{Answer: answer}}
	out.When = nil
	return out
}
