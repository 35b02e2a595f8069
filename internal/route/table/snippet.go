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

// maxLocationSearches is how often nginx searches a location again after a rewrite.
const maxLocationSearches = 10

var errSnippetLimit = errors.New("snippets do not come to an end")

// needsSnippetRun reports whether the outcome for a request depends on more than the rule. r may be nil.
func (r *Rule) needsSnippetRun() bool {
	return r != nil && (r.ServerBlock != nil || r.Backtracking != nil || r.Policy.Snippet.DependsOnRequest())
}

// runSnippets returns the rule for a request, or nil. matched is the rule for its path, and may be nil too.
func (h *Host) runSnippets(matched *Rule, path string, q Path, request Variables) *Rule {
	if matched != nil && matched.FailsClosed() {
		return matched
	}

	r := snippetRunner{
		SnippetResult: &SnippetResult{Path: Path{Normalized: path}},
		host:          h,
		rule:          matched,
		serverBlock:   h.ServerBlock,
		clientPath:    q,
	}
	if matched != nil {
		r.serverBlock = matched.ServerBlock
	}

	first := cmp.Or(matched, r.serverBlock)
	out, err := r.run(func(name string) string { return r.lookupVariable(request, name) })
	switch {
	case errors.Is(err, ErrAmbiguousPath):
		return first.rejectionRule(ambiguousPathResponse)
	case err != nil || r.expander.LimitExceeded():
		return first.rejectionRule(errorResponse(500, "Internal Server Error", "The rules for this address take too long."))
	}
	return out
}

func (r *snippetRunner) run(value Variables) (*Rule, error) {
	var locations []model.SnippetLocation
	if r.serverBlock != nil {
		s := r.serverBlock.Policy.Snippet
		if _, err := r.runSteps(value, s.Steps); err != nil || r.response != nil {
			r.AnsweredBy = "server-snippet"
			return r.standaloneRule(r.serverBlock, s.SnippetSettings), err
		}
		locations = s.Locations
	}

	if r.rule != nil && r.rule.Policy.AppRoot != "" && r.Path.Normalized == "/" && !r.Rewritten {
		return r.rule, nil // its redirect comes before all locations
	}

	for range maxLocationSearches + 1 {
		r.searchAgain = false
		r.activeIf = nil
		r.AnsweredBy = ""
		to, err := r.searchLocation(value, locations)
		if err != nil {
			return nil, err
		}

		var out *Rule
		r.rule = to.rule
		switch {
		case to.rule != nil:
			out, err = r.runRule(value)
		case to.location != nil:
			out, err = r.runLocation(value, to.location, r.serverBlock, r.serverBlock.Policy.Snippet.SnippetSettings)
		case r.serverBlock != nil && r.isClientDenied(value, r.serverBlock.Policy.Snippet.AddressRules):
			r.AnsweredBy = "server-snippet"
			r.response = forbiddenResponse
			return r.standaloneRule(r.serverBlock, r.serverBlock.Policy.Snippet.SnippetSettings), nil
		}

		if err != nil || out != nil || !r.searchAgain {
			return out, err
		}
	}
	return nil, errSnippetLimit
}

// searchLocation finds the place for the path. Lookup checks the other readings of the client's path, but not of a new one.
func (r *snippetRunner) searchLocation(value Variables, locations []model.SnippetLocation) (destination, error) {
	find := func(path string) (destination, error) {
		return findDestination(locations, r.host.Rules.FirstMatch(path, value), path)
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

// runRule runs the snippet of a rule. It returns nil if the location must be searched again.
func (r *snippetRunner) runRule(value Variables) (*Rule, error) {
	rule := r.rule
	if rule.FailsClosed() {
		return rule, nil
	}
	if err := r.captureRuleGroups(); err != nil {
		return nil, err
	}

	s := cmp.Or(rule.Policy.Snippet, emptySnippet)
	settings := s.SnippetSettings
	settings.Headers = rule.Policy.ResponseHeaders
	settings.ProxyPassHeaders = nil
	nested, err := findDestination(s.Locations, nil, r.Path.Normalized)
	if err != nil {
		return nil, err
	}

	if nested.location != nil {
		out, err := r.runLocation(value, nested.location, rule, settings)
		if err == nil && r.ProxyPass != nil {
			err = r.runAuthSteps(value, out, s.AuthSteps)
		}
		return out, err
	}

	stopped, err := r.runSteps(value, s.Steps)
	if err != nil {
		return nil, err
	}

	// rewrite-target and the redirects of annotations are the last steps of a location.
	if !stopped && (len(rule.Rewrite) > 0 || rule.Policy.StaticResponse != nil) && rule.MatchesPath(r.Path.Normalized) {
		r.searchAgain, err = false, r.captureRuleGroups()
		if err != nil {
			return nil, err
		}
	}

	if r.searchAgain && r.response == nil && (stopped || rule.Policy.StaticResponse == nil) {
		return nil, nil
	}

	out := r.deriveRule(rule, settings)
	if r.activeIf != nil && rule.Controller != nil && out.Policy.CORS != nil && value("request_method") != "OPTIONS" {
		out.Policy.CORS = nil // ingress-nginx sets these headers in an earlier "if"
	}
	if stopped {
		out.Rewrite, out.Policy.RewriteQuery = nil, nil
	}
	if to := r.activeProxyPass(s); to != nil && out.Policy.StaticResponse == nil {
		r.applyProxyPass(out, to)
	}
	return out, r.runAuthSteps(value, out, s.AuthSteps)
}

// captureRuleGroups takes the groups of the rule's expression.
func (r *snippetRunner) captureRuleGroups() error {
	switch {
	case r.rule.Backtracking != nil:
		groups, err := r.rule.Backtracking.Groups(r.Path.Normalized)
		if err != nil || groups == nil { // it was chosen because an earlier search took too long
			return errSnippetLimit
		}
		r.storeGroups(groups, r.rule.Backtracking.Names(), true)
	case r.rule.Regexp != nil:
		r.storeGroups(r.rule.Regexp.FindStringSubmatch(r.Path.Normalized), r.rule.Regexp.SubexpNames(), true)
	}
	return nil
}

// runAuthSteps changes the access control of out if the steps answer in place of the server of auth-url.
func (r *snippetRunner) runAuthSteps(value Variables, out *Rule, steps []model.SnippetStep) error {
	if r.response != nil || out.Policy.Access == nil || out.Policy.Access.External == nil {
		return nil
	}

	groups := r.groups
	ofPath := r.groupsFromPath
	input := out.Policy.Snippet.InputHeaders
	_, err := r.runSteps(func(name string) string { return r.variableAfterHeaderChanges(input, value, name) }, steps)
	r.groups = groups
	r.groupsFromPath = ofPath
	if err != nil || r.response == nil {
		return err
	}
	if r.response.Status >= 300 {
		r.applyResponse(out)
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

// variableAfterHeaderChanges returns the value that a variable has after more_set_input_headers and more_clear_input_headers.
func (r *snippetRunner) variableAfterHeaderChanges(changes []model.Header, value Variables, name string) string {
	kind, header, _ := strings.Cut(strings.ReplaceAll(name, "_", "-"), "-")
	for _, change := range slices.Backward(changes) {
		start, wildcard := strings.CutSuffix(strings.ReplaceAll(strings.ToLower(change.Name), "_", "-"), "*")
		switch names := func(h string) bool { return h == start || (wildcard && strings.HasPrefix(h, start)) }; {
		case kind == "http" && names(header):
			return r.expander.Expand(change.Value, value)
		case kind == "cookie" && names(kind):
			return ""
		}
	}
	return value(name)
}

// runLocation runs a location of a snippet. It returns nil if the request goes elsewhere.
func (r *snippetRunner) runLocation(value Variables, l *model.SnippetLocation, of *Rule,
	outer model.SnippetSettings) (*Rule, error) {
	r.AnsweredBy = l.Raw
	settings := l.Inherit(outer)
	rewrites := r.rewriteCount
	if l.Pattern != nil {
		if _, err := r.matchAndCapture(l.Pattern, r.Path.Normalized, true); err != nil {
			return nil, err
		}
	}

	switch nested, err := findDestination(l.Locations, nil, r.Path.Normalized); {
	case err != nil:
		return nil, err
	case l.Internal && !r.Rewritten:
		r.response = notFoundResponse
	case l.FailClosedReason != "":
		r.failClosedReason = l.FailClosedReason
		r.response = unavailableResponse
	case needsSlashRedirect(l, r.Path.Normalized):
		to := model.Template{{Literal: Escape(l.Path)}, {Variable: "is_args"}, {Variable: "args"}}
		r.setResponse(value, 301, to, nil)
	case nested.location != nil:
		return r.runLocation(value, nested.location, of, settings)
	default:
		if _, err := r.runSteps(value, l.Steps); err != nil || (r.searchAgain && r.response == nil) {
			return nil, err
		}
	}

	if r.response == nil && r.isClientDenied(value, settings.AddressRules) {
		r.response = forbiddenResponse
	}

	if to := r.activeProxyPass(l.Snippet); to != nil && r.response == nil {
		if r.rewriteCount > rewrites {
			return r.proxyPassRule(to, "", of, settings)
		}
		return r.proxyPassRule(to, l.Path, of, settings)
	}

	r.response = cmp.Or(r.response, notFoundResponse) // nginx would look for a file, and ingress-nginx has none
	return r.standaloneRule(of, settings), nil
}

func (r *snippetRunner) isClientDenied(vars Variables, rules []model.AddressRule) bool {
	if len(rules) == 0 {
		return false
	}
	client, _ := netip.ParseAddr(vars("remote_addr")) // Denies is strict with one that is not valid
	return model.DeniesAddress(rules, client.WithZone("").Unmap())
}

var (
	emptySnippet        = new(model.Snippet)
	forbiddenResponse   = errorResponse(403, "Forbidden", "Requests from this address are not allowed.")
	notFoundResponse    = errorResponse(404, "Not Found", "This address has no backend.")
	unavailableResponse = &model.StaticResponse{Status: 503}
)

// standaloneRule returns the rule for an answer that is given outside of the location of a rule.
func (r *snippetRunner) standaloneRule(base *Rule, settings model.SnippetSettings) *Rule {
	out := r.deriveRule(base, settings)
	out.Policy.CORS, r.BaseRule = nil, nil
	return out
}

// deriveRule returns a copy of a rule with the outcome of the steps. As in nginx, the last true "if" has its settings.
func (r *snippetRunner) deriveRule(from *Rule, settings model.SnippetSettings) *Rule {
	if r.activeIf != nil {
		settings = r.activeIf.Inherit(settings)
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
	if r.response != nil {
		r.applyResponse(&out)
	}
	return &out
}

func (r *snippetRunner) applyResponse(rule *Rule) {
	rule.Policy.StaticResponse = r.response
	rule.ResponseBlocksAccess = true
	rule.FailClosedReason = r.failClosedReason
	rule.Backends, rule.Rewrite = nil, nil
}
