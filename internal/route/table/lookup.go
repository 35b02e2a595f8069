package table

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// Request holds the parts of a request that every lookup needs.
type Request struct {
	Port uint16 // the Number of a Port
	SNI  string // the TLS server name, normalized by NormalizeHost; ignored on a port without TLS
	Host string // normalized by NormalizeHost
	Path Path
}

// Variables returns the value of a request variable by its nginx name, such as "http_cookie". It is not a field of
// Request, because a closure in that struct would escape to the heap.
type Variables = func(name string) string

// DefaultVariables implements Variables for a GET request without headers, cookies or query parameters.
func DefaultVariables(name string) string {
	if name == methodVariable {
		return "GET"
	}
	return ""
}

// Result is the outcome of a lookup.
type Result struct {
	Rule *Rule // if nil, the request gets a 404, or a 421 if Misdirected is set
	// Guards are other rules that the request could belong to. It must pass their access control and limits too.
	Guards []*Rule
	// Misdirected means that the host is not served on this connection, so the client must open another one.
	Misdirected bool
	// SnippetRule is the rule whose nginx snippets ran for the request, or nil if none ran. If it is set, the result may
	// depend on that rule's ProxyConfig and on the client certificate.
	SnippetRule  *Rule
	NotFoundRule *Rule          // checks to run before the 404 if Rule is nil
	TLSSettings  *model.HostTLS // the host's TLS requirements, which apply even if Rule is nil; may be nil

	partitionNamespace string // the namespace whose rules were used, if several share the host
	hasNativeVariant   bool   // the host also has rules with minato's own path matching
	hasTLS             bool   // Rule's namespace configures TLS for the request's host
}

// RedirectsToHTTPS reports whether the request is redirected to HTTPS if it arrived over plain HTTP.
func (r Result) RedirectsToHTTPS() bool {
	rule := cmp.Or(r.Rule, r.NotFoundRule)
	if rule == nil {
		return false
	}

	redirects := rule.redirectsToHTTPS(r.hasTLS)
	for _, guard := range r.Guards {
		redirects = redirects || guard.redirectsToHTTPS(r.hasTLS)
	}
	return redirects
}

func (r *Rule) redirectsToHTTPS(hostHasTLS bool) bool {
	mode := r.Policy.HTTPSRedirect
	return mode == model.RedirectAlways || (mode == model.RedirectTLSHosts && hostHasTLS)
}

// Lookup finds the rule for a request. It does not allocate for a plain request that belongs to one rule, unless it
// runs snippets.
func (t Table) Lookup(req Request, vars Variables) Result { return t.Port(req.Port).Lookup(req, vars) }

// Lookup is like Table.Lookup, but uses this port regardless of req.Port.
func (p *Port) Lookup(req Request, vars Variables) Result {
	listener := p.Listener(req.Host)
	if listener == nil {
		return Result{}
	}
	if p.isMisdirected(&req, listener) {
		return Result{Misdirected: true}
	}

	result := listener.matchPath(&req, req.Path.Normalized, ruleSelector{}, vars)
	if p.isHealthProbe(req, result.Rule) {
		return Result{Rule: p.HealthRule}
	}

	// Repeat the lookup for each way in which a backend may interpret the path, and with minato's own path matching
	// instead of ingress-nginx's. The request must pass the checks of all results.
	hasNativeVariant := result.hasNativeVariant // saved, because the next step may replace result
	listener.checkAlternativePaths(&result, &req, ruleSelector{}, vars)
	if hasNativeVariant && cmp.Or(result.Rule, p.Fallback) != nil && !result.Rule.HasAmbiguousPath() {
		listener.checkNativeVariant(&result, &req, vars)
	}

	if result.Rule == nil {
		p.applyFallback(&result, &req, vars)
	}

	rule := cmp.Or(result.Rule, result.NotFoundRule)
	if rule != nil && rule.isBlockedByHeader(vars) {
		result.Rule = rule.rejectionRule(errorResponse(403, "Forbidden", "Requests from this client are not allowed."))
	}
	return result
}

// ListenerAuth returns the checks that a request must pass before Lookup. It returns none for a request that Lookup
// rejects because it has no listener, or is misdirected.
func (p *Port) ListenerAuth(req Request) []ListenerAuth {
	if p == nil || !p.HasListenerAuth {
		return nil
	}

	listener := p.Listener(req.Host)
	if listener == nil || p.isMisdirected(&req, listener) {
		return nil
	}
	return listener.Auth
}

// isMisdirected reports whether a request arrived on a TLS connection that cannot serve it. listener is the listener
// for the request's host.
func (p *Port) isMisdirected(req *Request, listener *Listener) bool {
	if !p.TLS {
		return false
	}
	return listener.ForwardsStreams() || (req.SNI != req.Host && p.Listener(req.SNI) != listener)
}

// applyFallback sets the port's Fallback as the rule of result. It runs the snippets of that rule, unless other
// snippets have already run for the request.
func (p *Port) applyFallback(result *Result, req *Request, vars Variables) {
	result.Rule = p.Fallback
	if !p.Fallback.needsSnippetRun() || result.SnippetRule != nil {
		return
	}

	// Only matchPath runs snippets, so wrap the fallback rule in a temporary host and listener.
	host := &Host{Rules: NewRules(p.Fallback)}
	listener := Listener{Hosts: HostMap[*Host]{}.With(HostPattern{}, host)}
	fallback := listener.matchPath(req, req.Path.Normalized, ruleSelector{}, vars)
	listener.checkAlternativePaths(&fallback, req, ruleSelector{}, vars)

	result.SnippetRule = p.Fallback
	result.Rule = fallback.Rule
}

// ruleSelector selects which rules of a host a lookup uses.
type ruleSelector struct {
	useNativeVariant   bool   // match paths as minato does, not as ingress-nginx does
	partitionNamespace string // whose rules to use on a shared host; if empty, the path decides
}

// isHealthProbe reports whether HealthRule answers a request instead of the matched rule, which may be nil.
func (p *Port) isHealthProbe(req Request, matched *Rule) bool {
	if p.HealthRule == nil || !p.HealthRule.MatchesPath(req.Path.Normalized) || p.ServesHost(req.Host) {
		return false
	}
	if matched == nil {
		return true
	}
	// The health check replaces only a rule that came from ingress-nginx. As in nginx, that rule still wins if it is a
	// regular expression, or if its path is at least as long.
	return matched.ProxyConfig.IsTakenOver() && matched.Type != model.PathRegex &&
		len(matched.Path) < len(p.HealthRule.Path)
}

// ForwardsStreams reports whether the listener forwards whole TLS connections to backends, without parsing requests.
func (l *Listener) ForwardsStreams() bool { return l.Spec != nil && l.Spec.Protocol == model.ListenTLS }

// matchPath finds the rule for one interpretation of the request's path, and runs its snippets.
func (l *Listener) matchPath(req *Request, path string, selector ruleSelector, vars Variables) (result Result) {
	var buf [3]*TLSEntry // avoids an allocation: one entry each for the exact, wildcard and catch-all host
	tlsEntries := buf[:0]

	// Visit the matching hosts, most specific first. The callback fills in result, and returns true to end the search.
	l.Hosts.findMostSpecific(req.Host, func(host *Host) bool {
		if host.TLS != nil {
			tlsEntries = append(tlsEntries, host.TLS)
		}

		result.hasNativeVariant = host.NativeVariant != nil
		if result.hasNativeVariant && selector.useNativeVariant {
			host = host.NativeVariant
		}
		// If several namespaces share the host, only the rules of one of them apply.
		if host.NamespacePartitions != nil {
			host = host.selectPartition(selector.partitionNamespace, req, path, vars)
			result.partitionNamespace = host.OwnerNamespace
		}

		if host.Rules.costs.exceeds(req, path, vars) {
			result.Rule = host.Rules.ordered[0].rejectionRule(tooCostlyResponse)
			return true
		}

		result.Rule = host.Rules.FirstMatch(path, vars)
		// TLS may also be configured on a more specific host that had no matching rule, so check all hosts visited so far.
		result.hasTLS = slices.ContainsFunc(tlsEntries, func(t *TLSEntry) bool {
			return t.ForNamespace(host.OwnerNamespace) != nil
		})
		result.TLSSettings = host.TLSSettings
		result.NotFoundRule = host.NotFoundRule

		// A snippet may replace the rule, or answer a request that matches no rule.
		if result.Rule.needsSnippetRun() || (result.Rule == nil && host.ServerBlock != nil) {
			result.SnippetRule = cmp.Or(result.Rule, host.ServerBlock)
			result.Rule = host.runSnippets(result.Rule, path, req.Path, vars)
		}
		if result.Rule != nil && (host.Rules.hiding != nil || len(result.Rule.Duplicates) > 0) {
			host.guardHiddenRules(&result, path, req.Path, vars)
		}
		return result.Rule != nil || !host.FallThrough
	})
	return result
}

// Listener returns the listener for a host name, or nil if there is none. Like all methods of Port, it may be called on
// a nil port.
func (p *Port) Listener(name string) *Listener {
	if p == nil {
		return nil
	}
	return p.Listeners.findMostSpecific(name, func(*Listener) bool { return true })
}

func (p *Port) findHost(name string, accept func(*Host) bool) *Host {
	if l := p.Listener(name); l != nil {
		return l.Hosts.findMostSpecific(name, accept)
	}
	return nil
}

// Host returns the most specific host that handles requests for name, or nil if there is none. It skips hosts that only
// have a certificate.
func (p *Port) Host(name string) *Host {
	return p.findHost(name, func(h *Host) bool {
		return !h.FallThrough || h.Passthrough != nil || len(h.Rules.All()) > 0
	})
}

// ServesHost reports whether there are rules for name or for a wildcard that matches it. Rules without a host do not
// count.
func (p *Port) ServesHost(name string) bool {
	h := p.Host(name)
	return h != nil && h.Name != ""
}

// HostTLS returns the TLS entry of the most specific host for a server name, or nil if there is none. It ignores
// entries that do not apply to the namespace that serves the name. Only if there is no default certificate, it falls
// back to the entry of an Ingress that has rules without a host.
func (p *Port) HostTLS(sni string) *TLSEntry {
	serving := p.Host(sni)
	hasDefault := p.DefaultCertificate(sni) != nil

	// Visit the matching hosts, most specific first, until one has an entry that applies.
	var entry, substitute *TLSEntry
	p.findHost(sni, func(h *Host) bool {
		switch {
		case h.Name == "" && hasDefault:
			// Ignore the catch-all host, because the default certificate takes precedence over it.
		case serving == nil:
			entry = h.TLS
		default:
			namespace := serving.OwnerNamespace
			entry = cmp.Or(h.TLS.ForNamespace(namespace), h.OtherNamespacesTLS.ForNamespace(namespace))
			if substitute == nil && !hasDefault {
				substitute = h.substituteForDefaultCert(serving)
			}
		}
		return entry != nil
	})
	return cmp.Or(entry, substitute)
}

// substituteForDefaultCert returns a TLS entry of h to use when there is no default certificate, or nil. The entry must
// come from an Ingress with rules without a host. serving is the host that handles the requests.
func (h *Host) substituteForDefaultCert(serving *Host) *TLSEntry {
	for entry := h.TLS; entry != nil; entry = entry.Next {
		if h.Name == "" || (serving.Name == "" && entry.HasCatchAllRules) {
			return entry
		}
	}
	return nil
}

// Certificate returns the certificate of the host for a server name, or else the default certificate. It returns nil if
// there is neither.
func (p *Port) Certificate(sni string) *model.Certificate {
	if t := p.HostTLS(sni); t != nil && t.Certificate != nil {
		return t.Certificate
	}
	return p.DefaultCertificate(sni)
}

// DefaultCertificate returns the certificate for a server name that has none of its own. That is the default
// certificate of its IngressClass, or else the listener's. It returns nil if there is neither.
func (p *Port) DefaultCertificate(sni string) *model.Certificate {
	if h := p.Host(sni); h != nil && h.DefaultCertificate != nil {
		return h.DefaultCertificate
	}
	if l := p.Listener(sni); l != nil {
		return l.Certificate
	}
	return nil
}

// PassthroughRule returns the TLS passthrough rule for a server name, or nil if the proxy terminates TLS.
func (p *Port) PassthroughRule(sni string) *Rule {
	if p == nil || !p.HasPassthrough {
		return nil
	}
	if h := p.Host(sni); h != nil {
		return h.Passthrough
	}
	return nil
}
