package table

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file takes a request through snippets, in the phases of nginx:
//
//	steps of the server ─► search the location ─► its steps ─► a rule for this one request
//	                             ▲                    │
//	                             └─ the path is new ──┘
//
// The result is an ordinary rule, so the proxy, explain and the check of ambiguous paths all see the same outcome.

// maxSearches is how often nginx searches a location again after a rewrite.
const maxSearches = 10

var errTooLong = errors.New("snippets do not come to an end")

// runs reports whether the outcome for a request depends on more than the rule. r may be nil.
func (r *Rule) runs() bool {
	return r != nil && (r.ServerBlock != nil || r.Backtracking != nil || r.Policy.Snippet.DependsOnRequest())
}

// runSnippets returns the rule for a request, or nil. matched is the rule for its path, and may be nil too.
func (h *Host) runSnippets(matched *Rule, path string, q Path, request Variables) *Rule {
	if matched != nil && matched.FailsClosed() {
		return matched
	}

	r := runner{
		SnippetResult: &SnippetResult{Path: Path{Normalized: path}},
		host:          h,
		rule:          matched,
		server:        h.ServerBlock,
		sent:          q,
	}
	if matched != nil {
		r.server = matched.ServerBlock
	}

	first := cmp.Or(matched, r.server)
	out, err := r.serve(func(name string) string { return r.value(request, name) })
	switch {
	case errors.Is(err, ErrAmbiguousPath):
		return first.refusal(ambiguous)
	case err != nil || r.texts.LimitExceeded():
		return first.refusal(errorAnswer(500, "Internal Server Error", "The rules for this address take too long."))
	}
	return out
}

func (r *runner) serve(value Variables) (*Rule, error) {
	var locations []model.SnippetLocation
	if r.server != nil {
		s := r.server.Policy.Snippet
		if _, err := r.steps(value, s.Steps); err != nil || r.answer != nil {
			r.AnsweredBy = "server-snippet"
			return r.ownAnswer(r.server, s.SnippetSettings), err
		}
		locations = s.Locations
	}

	if r.rule != nil && r.rule.Policy.AppRoot != "" && r.Path.Normalized == "/" && !r.Rewritten {
		return r.rule, nil // its redirect comes before all locations
	}

	for range maxSearches + 1 {
		r.moved = false
		r.branch = nil
		r.AnsweredBy = ""
		to, err := r.search(value, locations)
		if err != nil {
			return nil, err
		}

		var out *Rule
		r.rule = to.rule
		switch {
		case to.rule != nil:
			out, err = r.enterRule(value)
		case to.location != nil:
			out, err = r.enterLocation(value, to.location, r.server, r.server.Policy.Snippet.SnippetSettings)
		case r.server != nil && r.denied(value, r.server.Policy.Snippet.AddressRules):
			r.AnsweredBy = "server-snippet"
			r.answer = forbidden
			return r.ownAnswer(r.server, r.server.Policy.Snippet.SnippetSettings), nil
		}

		if err != nil || out != nil || !r.moved {
			return out, err
		}
	}
	return nil, errTooLong
}

// search finds the place for the path. Lookup checks the other readings of the client's path, but not of a new one.
func (r *runner) search(value Variables, locations []model.SnippetLocation) (place, error) {
	find := func(path string) (place, error) {
		return findPlace(locations, r.host.Rules.FirstMatch(path, value), path)
	}

	to, err := find(r.Path.Normalized)
	for _, reading := range r.Path.Alternatives {
		other, err := find(reading)
		if err != nil {
			return to, err
		}
		if o := other.rule; other.location != to.location || (o != nil && (o.Policy.Snippet.MayReject() ||
			(o != to.rule && o.RestrictsAccess() && (to.rule == nil || !to.rule.AtLeastAsStrict(o))))) {
			return to, ErrAmbiguousPath
		}
	}
	return to, err
}

// enterRule runs the snippet of a rule. It returns nil if the location must be searched again.
func (r *runner) enterRule(value Variables) (*Rule, error) {
	rule := r.rule
	if rule.FailsClosed() {
		return rule, nil
	}
	if err := r.matchRule(); err != nil {
		return nil, err
	}

	s := cmp.Or(rule.Policy.Snippet, noSnippet)
	settings := s.SnippetSettings
	settings.Headers = rule.Policy.ResponseHeaders
	settings.ProxyPassHeaders = nil
	nested, err := findPlace(s.Locations, nil, r.Path.Normalized)
	if err != nil {
		return nil, err
	}

	if nested.location != nil {
		out, err := r.enterLocation(value, nested.location, rule, settings)
		if err == nil && r.ProxyPass != nil {
			err = r.askAuthSteps(value, out, s.AuthSteps)
		}
		return out, err
	}

	stopped, err := r.steps(value, s.Steps)
	if err != nil {
		return nil, err
	}

	// rewrite-target and the redirects of annotations are the last steps of a location.
	if !stopped && (len(rule.Rewrite) > 0 || rule.Policy.StaticResponse != nil) && rule.MatchesPath(r.Path.Normalized) {
		r.moved, err = false, r.matchRule()
		if err != nil {
			return nil, err
		}
	}

	if r.moved && r.answer == nil && (stopped || rule.Policy.StaticResponse == nil) {
		return nil, nil
	}

	out := r.derive(rule, settings)
	if r.branch != nil && rule.Controller != nil && out.Policy.CORS != nil && value("request_method") != "OPTIONS" {
		out.Policy.CORS = nil // ingress-nginx sets these headers in an earlier "if"
	}
	if stopped {
		out.Rewrite, out.Policy.RewriteQuery = nil, nil
	}
	if to := r.passOf(s); to != nil && out.Policy.StaticResponse == nil {
		r.divert(out, to)
	}
	return out, r.askAuthSteps(value, out, s.AuthSteps)
}

// matchRule takes the groups of the rule's expression.
func (r *runner) matchRule() error {
	switch {
	case r.rule.Backtracking != nil:
		groups, err := r.rule.Backtracking.Groups(r.Path.Normalized)
		if err != nil || groups == nil { // it was chosen because an earlier search took too long
			return errTooLong
		}
		r.keepGroups(groups, r.rule.Backtracking.Names(), true)
	case r.rule.Regexp != nil:
		r.keepGroups(r.rule.Regexp.FindStringSubmatch(r.Path.Normalized), r.rule.Regexp.SubexpNames(), true)
	}
	return nil
}

// askAuthSteps changes the access control of out if the steps answer in place of the server of auth-url.
func (r *runner) askAuthSteps(value Variables, out *Rule, steps []model.SnippetStep) error {
	if r.answer != nil || out.Policy.Access == nil || out.Policy.Access.External == nil {
		return nil
	}

	groups := r.groups
	ofPath := r.groupsOfPath
	input := out.Policy.Snippet.InputHeaders
	_, err := r.steps(func(name string) string { return r.afterInput(input, value, name) }, steps)
	r.groups = groups
	r.groupsOfPath = ofPath
	if err != nil || r.answer == nil {
		return err
	}
	if r.answer.Status >= 300 {
		r.stop(out)
		return nil
	}

	access := *out.Policy.Access
	headers := slices.Clip(out.Policy.RequestHeaders)

	// the backend trusts them, so they must not come from the client
	for _, name := range access.External.ResponseHeaders {
		headers = append(headers, model.Header{Name: name})
	}

	access.External = nil
	out.Policy.Access = nil
	out.Policy.RequestHeaders = headers
	if !access.SatisfyAny && (len(access.Allow)+len(access.Deny) > 0 || access.Basic != nil) {
		out.Policy.Access = &access
	}
	return nil
}

// afterInput returns the value that a variable has after more_set_input_headers and more_clear_input_headers.
func (r *runner) afterInput(changes []model.Header, value Variables, name string) string {
	kind, header, _ := strings.Cut(strings.ReplaceAll(name, "_", "-"), "-")
	for _, change := range slices.Backward(changes) {
		start, wildcard := strings.CutSuffix(strings.ReplaceAll(strings.ToLower(change.Name), "_", "-"), "*")
		switch names := func(h string) bool { return h == start || (wildcard && strings.HasPrefix(h, start)) }; {
		case kind == "http" && names(header):
			return r.texts.Expand(change.Value, value)
		case kind == "cookie" && names(kind):
			return ""
		}
	}
	return value(name)
}

// enterLocation runs a location of a snippet. It returns nil if the request goes elsewhere.
func (r *runner) enterLocation(value Variables, l *model.SnippetLocation, of *Rule,
	outer model.SnippetSettings) (*Rule, error) {
	r.AnsweredBy = l.Raw
	settings := l.Inherit(outer)
	rewrites := r.rewrites
	if l.Pattern != nil {
		if _, err := r.match(l.Pattern, r.Path.Normalized, true); err != nil {
			return nil, err
		}
	}

	switch nested, err := findPlace(l.Locations, nil, r.Path.Normalized); {
	case err != nil:
		return nil, err
	case l.Internal && !r.Rewritten:
		r.answer = notFound
	case l.FailClosedReason != "":
		r.closed = l.FailClosedReason
		r.answer = unavailable
	case lacksSlash(l, r.Path.Normalized):
		to := model.Template{{Literal: Escape(l.Path)}, {Variable: "is_args"}, {Variable: "args"}}
		r.give(value, 301, to, nil)
	case nested.location != nil:
		return r.enterLocation(value, nested.location, of, settings)
	default:
		if _, err := r.steps(value, l.Steps); err != nil || (r.moved && r.answer == nil) {
			return nil, err
		}
	}

	if r.answer == nil && r.denied(value, settings.AddressRules) {
		r.answer = forbidden
	}

	if to := r.passOf(l.Snippet); to != nil && r.answer == nil {
		if r.rewrites > rewrites {
			return r.passOn(to, "", of, settings)
		}
		return r.passOn(to, l.Path, of, settings)
	}

	r.answer = cmp.Or(r.answer, notFound) // nginx would look for a file, and ingress-nginx has none
	return r.ownAnswer(of, settings), nil
}

func (r *runner) denied(value Variables, rules []model.AddressRule) bool {
	if len(rules) == 0 {
		return false
	}
	client, _ := netip.ParseAddr(value("remote_addr")) // Denies is strict with one that is not valid
	return model.DeniesAddress(rules, client.WithZone("").Unmap())
}

var (
	noSnippet   = new(model.Snippet)
	forbidden   = errorAnswer(403, "Forbidden", "Requests from this address are not allowed.")
	notFound    = errorAnswer(404, "Not Found", "This address has no backend.")
	unavailable = &model.StaticResponse{Status: 503}
)

// ownAnswer returns the rule for an answer that is given outside of the location of a rule.
func (r *runner) ownAnswer(of *Rule, settings model.SnippetSettings) *Rule {
	out := r.derive(of, settings)
	out.Policy.CORS, r.BaseRule = nil, nil
	return out
}

// derive returns a copy of a rule with the outcome of the steps. As in nginx, the last true "if" has its settings.
func (r *runner) derive(from *Rule, settings model.SnippetSettings) *Rule {
	if r.branch != nil {
		settings = r.branch.Inherit(settings)
	}

	out := *from
	policy := *from.Policy
	out.Policy = &policy
	out.SnippetResult = r.SnippetResult
	r.BaseRule = from
	policy.Snippet = &model.Snippet{SnippetSettings: settings}
	policy.ResponseHeaders = settings.Headers
	policy.AppRoot = ""
	policy.SkipAccessLog = policy.SkipAccessLog || settings.SkipAccessLog
	if r.answer != nil {
		r.stop(&out)
	}
	return &out
}

func (r *runner) stop(out *Rule) {
	out.Policy.StaticResponse = r.answer
	out.ResponseBlocksAccess = true
	out.FailClosedReason = r.closed
	out.Backends, out.Rewrite = nil, nil
}
