package table

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file runs snippets for a request, in the same phases as nginx:
//
//	server steps ─► search for the location ─► location steps ─► a rule for this one request
//	                           ▲                      │
//	                           └─ path was rewritten ─┘
//
// The result is an ordinary rule, so the proxy, `minato explain` and the check for ambiguous paths all see the same
// outcome.

// maxLocationSearches is how many times nginx repeats the location search after rewrites.
const maxLocationSearches = 10

// errSnippetLimit means that rewrites loop, or that a regular expression took too long to match.
var errSnippetLimit = errors.New("snippets do not come to an end")

// needsSnippetRun reports whether the outcome of the rule can only be determined per request, because of snippets or a
// backtracking expression. r may be nil.
func (r *Rule) needsSnippetRun() bool {
	return r != nil && (r.ServerBlock != nil || r.BacktrackingRegexp != nil || r.Policy.Snippet.DependsOnRequest())
}

// runSnippets runs the snippets for a request and returns the resulting rule, or nil if nothing serves the request.
// matched is the rule that matches path, and may be nil.
func (h *Host) runSnippets(matched *Rule, path string, clientPath Path, requestVars Variables) *Rule {
	if matched != nil && matched.FailsClosed() {
		return matched
	}

	runner := snippetRunner{
		SnippetResult: &SnippetResult{Path: Path{Normalized: path}},
		host:          h,
		rule:          matched,
		serverBlock:   h.ServerBlock,
		clientPath:    clientPath,
	}
	if matched != nil {
		runner.serverBlock = matched.ServerBlock
	}
	initial := cmp.Or(matched, runner.serverBlock) // the rule on which an error response is based

	rule, err := runner.run(func(name string) string { return runner.lookupVariable(requestVars, name) })
	switch {
	case errors.Is(err, ErrAmbiguousPath):
		return initial.rejectionRule(ambiguousPathResponse)
	case err != nil || runner.expander.LimitExceeded():
		response := errorResponse(500, "Internal Server Error", "The rules for this address take too long.")
		return initial.rejectionRule(response)
	}
	return rule
}

// run executes the server block, then searches and runs locations until the path is no longer rewritten.
func (r *snippetRunner) run(vars Variables) (*Rule, error) {
	var server *model.Snippet
	var locations []model.SnippetLocation
	// The steps of the server block run first, and may already answer the request.
	if r.serverBlock != nil {
		server = r.serverBlock.Policy.Snippet
		_, err := r.runSteps(vars, server.Steps)
		if err != nil || r.response != nil {
			r.AnsweredBy = "server-snippet"
			return r.snippetHandledRule(r.serverBlock, server.SnippetSettings), err
		}
		locations = server.Locations
	}

	isRootRequest := r.Path.Normalized == "/" && !r.PathRewritten
	if r.rule != nil && r.rule.Policy.AppRoot != "" && isRootRequest {
		return r.rule, nil // the app-root redirect takes precedence over all locations
	}

	for range maxLocationSearches + 1 {
		r.needsLocationSearch = false
		r.lastTrueIf = nil
		r.AnsweredBy = ""
		dest, err := r.searchLocation(vars, locations)
		if err != nil {
			return nil, err
		}

		var result *Rule
		r.rule = dest.rule
		switch {
		case dest.rule != nil:
			result, err = r.runRule(vars)
		case dest.location != nil:
			result, err = r.runLocation(vars, dest.location, r.serverBlock, server.SnippetSettings)
			// Nothing matches, but the server block's deny rules still apply.
		case r.serverBlock != nil && r.isClientDenied(vars, server.AddressRules):
			r.AnsweredBy = "server-snippet"
			r.response = forbiddenResponse
			return r.snippetHandledRule(r.serverBlock, server.SnippetSettings), nil
		}

		// Search again only if a rewrite has asked for it and nothing has served the request.
		if err != nil || result != nil || !r.needsLocationSearch {
			return result, err
		}
	}
	return nil, errSnippetLimit
}

// searchLocation finds the rule or location block for the current path. If a snippet has rewritten the path, it also
// checks how else a backend may interpret the new path, because Lookup does that only for the client's path.
func (r *snippetRunner) searchLocation(vars Variables, locations []model.SnippetLocation) (destination, error) {
	find := func(path string) (destination, error) {
		if !r.budget.spend(r.host.Rules.costs.work(path, vars) * r.readings()) {
			return destination{}, errSnippetLimit
		}
		return r.findDestination(locations, r.host.Rules.FirstMatch(path, vars), path)
	}

	dest, err := find(r.Path.Normalized)
	for _, path := range r.Path.Alternatives {
		other, err := find(path)
		if err != nil {
			return dest, err
		}
		if dest.mayBypassAccessControl(other) {
			return dest, ErrAmbiguousPath
		}
	}
	return dest, err
}

// mayBypassAccessControl reports whether serving a request at d could bypass access control. other is the destination
// for an alternative form of the same path.
func (d destination) mayBypassAccessControl(other destination) bool {
	switch {
	case other.location != d.location: // location blocks cannot be compared, so assume the worst
		return true
	case other.rule == nil:
		return false
	case other.rule.Policy.Snippet.MayReject(): // the outcome of a snippet is not known without running it
		return true
	case other.rule == d.rule || !other.rule.RestrictsAccess():
		return false
	}
	return d.rule == nil || !d.rule.AtLeastAsStrict(other.rule)
}

// runRule runs the snippet of the current rule. It returns a nil rule if the location must be searched again.
func (r *snippetRunner) runRule(vars Variables) (*Rule, error) {
	rule := r.rule
	if rule.FailsClosed() {
		return rule, nil
	}
	if err := r.captureRuleGroups(); err != nil {
		return nil, err
	}

	// The rule's response headers are inherited by the blocks of its snippet.
	snippet := cmp.Or(rule.Policy.Snippet, emptySnippet)
	settings := snippet.SnippetSettings
	settings.Headers = rule.Policy.ResponseHeaders
	settings.ProxyPassHeaders = nil

	// A matching location inside the snippet handles the request instead of the snippet's own steps.
	nested, err := r.findDestination(snippet.Locations, nil, r.Path.Normalized)
	if err != nil {
		return nil, err
	}
	if nested.location != nil {
		result, err := r.runLocation(vars, nested.location, rule, settings)
		if err == nil && r.ProxyPass != nil {
			err = r.runAuthSteps(vars, result, snippet.AuthSteps)
		}
		return result, err
	}

	stopped, err := r.runSteps(vars, snippet.Steps)
	if err != nil {
		return nil, err
	}

	// ingress-nginx runs its rewrite-target and redirect annotations after the snippet. If they apply, they handle the
	// request here, even if the snippet has rewritten the path. They use the capture groups of the current path.
	hasAnnotationStep := len(rule.Rewrite) > 0 || rule.Policy.StaticResponse != nil
	if !stopped && hasAnnotationStep && rule.MatchesPath(r.Path.Normalized) {
		r.needsLocationSearch = false
		if err := r.captureRuleGroups(); err != nil {
			return nil, err
		}
	}

	answered := r.response != nil || (!stopped && rule.Policy.StaticResponse != nil)
	if r.needsLocationSearch && !answered {
		return nil, nil
	}

	result := r.deriveRule(rule, settings)
	// ingress-nginx sets the CORS headers in an "if" block before the snippet. nginx applies only the last "if" that was
	// true, so one in the snippet discards them.
	snippetIfHidesCORS := r.lastTrueIf != nil && rule.ProxyConfig != nil && result.Policy.CORS != nil
	if snippetIfHidesCORS && vars("request_method") != "OPTIONS" {
		result.Policy.CORS = nil
	}
	// The steps ended early, so the rewrite-target annotation was never reached.
	if stopped {
		result.Rewrite = nil
		result.Policy.RewriteQuery = nil
	}
	if pass := r.activeProxyPass(snippet); pass != nil && result.Policy.StaticResponse == nil {
		r.applyProxyPass(result, pass)
	}
	return result, r.runAuthSteps(vars, result, snippet.AuthSteps)
}

// captureRuleGroups matches the current rule's regular expression, if any, against the path and stores its groups.
func (r *snippetRunner) captureRuleGroups() error {
	switch {
	case r.rule.BacktrackingRegexp != nil:
		groups, err := r.rule.BacktrackingRegexp.Groups(r.Path.Normalized)
		if err != nil || groups == nil { // nil groups mean that MatchesPath chose the rule after a timeout
			return errSnippetLimit
		}
		r.storeGroups(groups, r.rule.BacktrackingRegexp.Names(), textIsPath)
	case r.rule.Regexp != nil:
		groups := r.rule.Regexp.FindStringSubmatch(r.Path.Normalized)
		r.storeGroups(groups, r.rule.Regexp.SubexpNames(), textIsPath)
	}
	return nil
}

// runAuthSteps runs the steps of auth-snippet, which may respond instead of the auth-url server. A status of 300 or
// more rejects the request. A lower status removes external authentication from rule.
func (r *snippetRunner) runAuthSteps(vars Variables, rule *Rule, steps []model.SnippetStep) error {
	if r.response != nil || rule.Policy.Access == nil || rule.Policy.Access.External == nil {
		return nil
	}

	headerChanges := rule.Policy.Snippet.InputHeaders
	authVars := func(name string) string { return r.variableAfterHeaderChanges(headerChanges, vars, name) }

	// The steps must not change the capture groups of the main request.
	groups, groupsFromPath := r.groups, r.groupsFromPath
	_, err := r.runSteps(authVars, steps)
	r.groups, r.groupsFromPath = groups, groupsFromPath
	if err != nil || r.response == nil {
		return err
	}

	if r.response.Status >= 300 {
		r.applyResponse(rule)
		return nil
	}
	skipExternalAuth(rule.Policy)
	return nil
}

// skipExternalAuth changes policy as if external authentication had allowed the request.
func skipExternalAuth(policy *model.RoutePolicy) {
	access := *policy.Access

	// The backend trusts the headers of the authentication server, so they must not come from the client.
	headers := slices.Clip(policy.RequestHeaders)
	for _, name := range access.External.ResponseHeaders {
		headers = append(headers, model.Header{Name: name})
	}
	policy.RequestHeaders = headers

	// With "satisfy any", passing external authentication is enough. Otherwise the other checks still apply.
	access.External = nil
	policy.Access = nil
	hasOtherChecks := len(access.Allow)+len(access.Deny) > 0 || access.Basic != nil
	if !access.SatisfyAny && hasOtherChecks {
		policy.Access = &access
	}
}

// variableAfterHeaderChanges returns the value that a variable has after more_set_input_headers and
// more_clear_input_headers have been applied.
func (r *snippetRunner) variableAfterHeaderChanges(changes []model.Header, vars Variables, name string) string {
	// Split a name such as "http_x_user" into the kind "http" and the header "x-user". The last matching change wins.
	kind, header, _ := strings.Cut(strings.ReplaceAll(name, "_", "-"), "-")
	for _, change := range slices.Backward(changes) {
		pattern := strings.ReplaceAll(strings.ToLower(change.Name), "_", "-")
		switch {
		case kind == "http" && matchesHeaderPattern(pattern, header):
			return r.expander.Expand(change.Value, vars)
		case kind == "cookie" && matchesHeaderPattern(pattern, "cookie"):
			// The client's Cookie header was replaced or removed, so its cookies are gone.
			return ""
		}
	}
	return vars(name)
}

// matchesHeaderPattern reports whether a header name matches pattern, which may end in the wildcard "*".
func matchesHeaderPattern(pattern, name string) bool {
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(name, prefix)
	}
	return name == pattern
}

// runLocation runs a location block inside parent, which is a rule or the server block. It returns a nil rule if the
// location must be searched again.
func (r *snippetRunner) runLocation(
	vars Variables, loc *model.SnippetLocation, parent *Rule, outer model.SnippetSettings,
) (*Rule, error) {
	r.AnsweredBy = loc.Raw
	settings := loc.Inherit(outer)
	rewritesBefore := r.rewriteCount
	// Capture the groups of a regular expression location, for use in its steps.
	if loc.Pattern != nil {
		if _, err := r.matchAndCapture(loc.Pattern, r.Path.Normalized, textIsPath); err != nil {
			return nil, err
		}
	}

	nested, err := r.findDestination(loc.Locations, nil, r.Path.Normalized)
	if err != nil {
		return nil, err
	}

	switch {
	case loc.Internal && !r.PathRewritten: // an internal location is reachable only through a rewrite
		r.response = notFoundResponse
	case loc.FailClosedReason != "":
		r.failClosedReason = loc.FailClosedReason
		r.response = unavailableResponse
	case needsSlashRedirect(loc, r.Path.Normalized):
		target := model.Template{{Literal: EscapePath(loc.Path)}, {Variable: "is_args"}, {Variable: "args"}}
		r.setResponse(vars, 301, target, nil)
	case nested.location != nil:
		return r.runLocation(vars, nested.location, parent, settings)
	default:
		if _, err := r.runSteps(vars, loc.Steps); err != nil {
			return nil, err
		}
		if r.needsLocationSearch && r.response == nil {
			return nil, nil
		}
	}

	if r.response == nil && r.isClientDenied(vars, settings.AddressRules) {
		r.response = forbiddenResponse
	}

	if pass := r.activeProxyPass(loc.Snippet); pass != nil && r.response == nil {
		// After a rewrite inside the location, proxy_pass sends the new path as it is, without replacing a prefix.
		prefix := loc.Path
		if r.rewriteCount > rewritesBefore {
			prefix = ""
		}
		return r.proxyPassRule(pass, prefix, parent, settings)
	}

	r.response = cmp.Or(r.response, notFoundResponse) // nginx would serve a static file here, but ingress-nginx has none
	return r.snippetHandledRule(parent, settings), nil
}

// isClientDenied reports whether allow and deny directives reject the client's address.
func (r *snippetRunner) isClientDenied(vars Variables, rules []model.AddressRule) bool {
	if len(rules) == 0 {
		return false
	}
	client, _ := netip.ParseAddr(vars("remote_addr")) // if parsing fails, any deny directive rejects the client
	return model.DeniesAddress(rules, client.WithZone("").Unmap())
}

var (
	emptySnippet        = new(model.Snippet)
	forbiddenResponse   = errorResponse(403, "Forbidden", "Requests from this address are not allowed.")
	notFoundResponse    = errorResponse(404, "Not Found", "This address has no backend.")
	unavailableResponse = &model.StaticResponse{Status: 503}
)

// snippetHandledRule returns the rule for a request that a server snippet or a snippet's location block handles,
// instead of an Ingress rule. It copies the settings of base, except for CORS.
func (r *snippetRunner) snippetHandledRule(base *Rule, settings model.SnippetSettings) *Rule {
	rule := r.deriveRule(base, settings)
	rule.Policy.CORS = nil
	r.BaseRule = nil
	return rule
}

// deriveRule returns a copy of base that contains the outcome of the steps. As in nginx, the settings of the last "if"
// whose condition was true apply.
func (r *snippetRunner) deriveRule(base *Rule, settings model.SnippetSettings) *Rule {
	if r.lastTrueIf != nil {
		settings = r.lastTrueIf.Inherit(settings)
	}
	r.BaseRule = base

	policy := *base.Policy
	policy.Snippet = &model.Snippet{SnippetSettings: settings, Raw: cmp.Or(base.Policy.Snippet, emptySnippet).Raw}
	policy.ResponseHeaders = settings.Headers
	policy.AppRoot = ""
	policy.SkipAccessLog = policy.SkipAccessLog || settings.SkipAccessLog

	derived := *base
	derived.Policy = &policy
	derived.SnippetResult = r.SnippetResult
	if r.response != nil {
		r.applyResponse(&derived)
	}
	return &derived
}

// applyResponse makes rule answer with the snippet's response instead of forwarding the request.
func (r *snippetRunner) applyResponse(rule *Rule) {
	rule.Policy.StaticResponse = r.response
	rule.ResponseBlocksAccess = true
	rule.FailClosedReason = r.failClosedReason
	rule.Backends = nil
	rule.Rewrite = nil
}
