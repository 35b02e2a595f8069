package table

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// Checking every reading of the client's path is not enough. If "/" leads to the backend web and "/shop" to another
// one, "/shop;x" reaches web, which may read it as "/shop". No rule opens that path of web, and a protected rule with a
// rewrite may be the only one that leads there.

// guardBackendPaths adds guards if a backend may read its path in a way to which no reading of the request leads. The
// request must then pass the checks of every rule of its host that could lead to that backend and path.
func (l *Listener) guardBackendPaths(result *Result, req *Request, selector ruleSelector, readings []reading) {
	rule := result.Rule
	if rule == nil || rule.BlocksAll() {
		return
	}

	var budget workBudget
	for i := range rule.Backends {
		backend := &rule.Backends[i]
		sent, err := rule.backendPath(backend, req.Path)
		if err != nil {
			continue // the proxy rejects the request when it rewrites the path
		}

		for _, path := range append([]string{sent.Normalized}, sent.Alternatives...) {
			leadsThere := func(r reading) bool { return r.leadsTo(backend, path) }
			if isPlainPath(path) && !slices.ContainsFunc(readings, leadsThere) {
				l.guardBackendPath(result, req.Host, selector, backend, path, &budget)
			}
		}
	}
}

// isPlainPath reports whether a reading has no further readings. Only such a path says what the rules open, because
// only odd spellings lead to the others.
func isPlainPath(path string) bool {
	return !strings.ContainsAny(path, "%;") && !strings.Contains(path, "//") && !strings.ContainsFunc(path, isUnsafeChar)
}

// guardBackendPath adds the protected rules of a host that could send path to the Service of backend.
func (l *Listener) guardBackendPath(
	result *Result, name string, selector ruleSelector, backend *Backend, path string, budget *workBudget,
) {
	l.Hosts.findMostSpecific(name, func(host *Host) bool {
		if selector.useNativeVariant {
			host = cmp.Or(host.NativeVariant, host)
		}
		host = cmp.Or(host.partitionOf(result.partitionNamespace), host)
		if !budget.spend(host.Rules.costs.work(path, DefaultVariables)) {
			result.rejectAsAmbiguous(nil)
			return true
		}

		for pos, rule := range host.Rules.All() {
			if !rule.couldSend(backend, path) {
				continue
			}

			for _, guard := range host.Rules.possibleChecks(pos, budget) {
				switch {
				case guard.Policy.Snippet.MayReject(): // a snippet cannot run without a request that matches its rule
					result.rejectAsAmbiguous(guard)
				case guard.IsProtected():
					result.addGuard(guard)
				}
			}
		}
		return !host.FallThrough
	})
}

// leadsTo reports whether a request that is spelled like this reading reaches the Service of backend with path.
func (r reading) leadsTo(backend *Backend, path string) bool {
	if r.rule == nil {
		return false
	}

	return slices.ContainsFunc(r.rule.Backends, func(b Backend) bool {
		sent, err := r.rule.backendPath(&b, Path{Normalized: r.path, Escaped: EscapePath(r.path)})
		return b.hasSameServer(backend) && err == nil && sent.Normalized == path
	})
}

// hasSameServer reports whether two backends lead to the same Service or external host. It ignores the ports, which
// rules can name in several ways.
func (b *Backend) hasSameServer(other *Backend) bool {
	return b.Pool.Service == other.Pool.Service && b.Pool.Host == other.Pool.Host
}

// pathModifier returns the URLRewrite filter that applies to one of the rule's backends, or nil.
func (r *Rule) pathModifier(backend *Backend) *model.PathModifier {
	if backend.Policy != nil && backend.Policy.PathModifier != nil {
		return backend.Policy.PathModifier
	}
	return r.Policy.PathModifier
}

// backendPath returns the path that one of the rule's backends receives for a request.
func (r *Rule) backendPath(backend *Backend, path Path) (Path, error) {
	if change := r.pathModifier(backend); change != nil {
		return ParsePath(r.ApplyPathChange(path, change))
	}
	return r.RewritePath(path)
}

// couldSend reports whether any request could make the rule send path to the Service of target. It may err towards
// true.
func (r *Rule) couldSend(target *Backend, path string) bool {
	hasPrefix := func(prefix string) bool {
		prefix, _ = NormalizeRulePath("/"+prefix, false) // the empty result for an invalid prefix matches every path
		return strings.HasPrefix(path, prefix)
	}

	keepsPath := false
	for _, backend := range r.Backends {
		switch change := r.pathModifier(&backend); {
		case !backend.hasSameServer(target):
		case r.Policy.Snippet.MayRewrite():
			return true
		case change == nil && len(r.Rewrite) == 0:
			keepsPath = true
		case change == nil && hasPrefix(r.Rewrite[0].Literal), change != nil && hasPrefix(change.Value):
			return true
		}
	}
	return keepsPath && r.mayMatchPath(path)
}

// derivesPath reports whether the rule builds the path of a backend or a redirect from the part that it has matched.
func (r *Rule) derivesPath() bool {
	replacesPrefix := func(change *model.PathModifier) bool { return change != nil && change.ReplacePrefixOnly }
	policyDerivesPath := func(p *model.RoutePolicy) bool {
		return p != nil && (replacesPrefix(p.PathModifier) || (p.Redirect != nil && replacesPrefix(p.Redirect.Path)))
	}
	backendDerivesPath := func(b Backend) bool { return policyDerivesPath(b.Policy) }
	return len(r.Rewrite) > 0 || policyDerivesPath(r.Policy) || slices.ContainsFunc(r.Backends, backendDerivesPath)
}
