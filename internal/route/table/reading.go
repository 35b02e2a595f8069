package table

import (
	"cmp"
	"slices"
	"strings"
)

// reading is one way to interpret the path of a request, with the rule that matches it. rule may be nil.
type reading struct {
	path string
	rule *Rule
}

// checkAlternativePaths repeats the lookup for every other way in which a backend may interpret the path, and merges
// the results into result.
func (l *Listener) checkAlternativePaths(result *Result, req *Request, selector ruleSelector, vars Variables) {
	// matchWithURI looks up path with another value for $request_uri.
	matchWithURI := func(path, requestURI string) Result {
		return l.matchPath(req, path, selector, func(name string) string {
			if name == "request_uri" {
				return requestURI
			}
			return vars(name)
		})
	}

	// The first lookup gave snippets a normalized $request_uri, but nginx passes it as the client sent it. Try that form
	// too.
	first := reading{req.Path.Normalized, result.Rule}
	if result.readsRequestURI() && vars(RawRequestURIVariable) != vars("request_uri") {
		const mayServe = true
		result.merge(matchWithURI(req.Path.Normalized, vars(RawRequestURIVariable)), mayServe)
	}
	if len(req.Path.Alternatives) == 0 {
		return
	}

	readings := []reading{first}
	for _, path := range req.Path.Alternatives {
		other := l.matchPath(req, path, selector, vars)
		if isPlainPath(path) {
			readings = append(readings, reading{path, other.Rule})
		}
		if !req.Path.HasUnsafeEscapes {
			// A rewrite works on the normalized path, so a rule that matches only another reading cannot apply one.
			mayServe := other.Rule != nil && !other.Rule.derivesPath()
			result.merge(other, mayServe)
			continue
		}

		// Backends disagree about escaped backslashes and control characters, so every interpretation must match the same
		// rule.
		result.requireSameRule(other)
		// If a snippet read $request_uri, also check with the alternative path in that variable.
		if other.readsRequestURI() {
			query := strings.TrimPrefix(vars("request_uri"), req.Path.Escaped)
			result.requireSameRule(matchWithURI(path, EscapePath(path)+query))
		}
	}
	l.guardBackendPaths(result, req, selector, readings)
}

func (r *Result) readsRequestURI() bool {
	return r.Rule != nil && r.Rule.SnippetResult != nil && r.Rule.SnippetResult.readsRequestURI
}

// requireSameRule rejects the request, unless another interpretation of its path gave the same rule as r, without
// stricter access control.
func (r *Result) requireSameRule(other Result) {
	r.SnippetRule = cmp.Or(r.SnippetRule, other.SnippetRule)
	if !r.Rule.SameLocation(other.Rule) || (other.Rule != nil && !r.Rule.AtLeastAsStrict(other.Rule)) {
		r.rejectAsAmbiguous(other.Rule)
		return
	}

	for _, guard := range other.Guards {
		r.addGuard(guard)
	}
}

// checkNativeVariant repeats the lookup with minato's own path semantics instead of those of ingress-nginx, and merges
// the result if it has access control. Limits alone apply as in ingress-nginx.
func (l *Listener) checkNativeVariant(result *Result, req *Request, vars Variables) {
	lookup := func(selector ruleSelector) Result {
		other := l.matchPath(req, req.Path.Normalized, selector, vars)
		l.checkAlternativePaths(&other, req, selector, vars)
		return other
	}
	merge := func(native Result) {
		result.SnippetRule = cmp.Or(result.SnippetRule, native.SnippetRule)
		isGuarded := slices.ContainsFunc(native.Guards, (*Rule).RestrictsAccess)
		if isGuarded || (native.Rule != nil && native.Rule.RestrictsAccess()) {
			const mayServe = true
			result.merge(native, mayServe)
		}
	}

	firstPartition := result.partitionNamespace
	native := lookup(ruleSelector{useNativeVariant: true})
	merge(native)
	if firstPartition == native.partitionNamespace || result.Rule.HasAmbiguousPath() {
		return
	}

	// The two lookups ended in different namespaces. Repeat both within the namespace of the stricter result.
	*result = lookup(ruleSelector{partitionNamespace: result.partitionNamespace})
	merge(lookup(ruleSelector{useNativeVariant: true, partitionNamespace: result.partitionNamespace}))
}
