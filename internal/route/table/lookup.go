package table

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
)

// Request has the parts of a request that every look-up needs.
type Request struct {
	Port uint16 // the Number of a Port
	SNI  string // the server name of the connection, in the form of Hostname; counts only at a port with TLS
	Host string // in the form of Hostname
	Path Path
}

// Variables returns the other parts of a request, by the names that they have in a model.Template. It is not a field of
// Request, because a closure in that struct would escape to the heap.
type Variables = func(name string) string

// DefaultVariables is the Variables of a GET request without headers, cookies and arguments.
func DefaultVariables(name string) string {
	if name == methodVariable {
		return "GET"
	}
	return ""
}

// Result is the outcome of a look-up.
type Result struct {
	Rule *Rule // nil: error 404, or 421 if Misdirected
	// Misdirected says that the host is not served on this connection, so the client must open another one.
	Misdirected bool
	// SnippetRule is the rule at which snippets have begun to run; nil if none have. They may have read variables that are
	// only known with its Controller, or with the client's certificate.
	SnippetRule *Rule
	Unmatched   *Rule          // of the host; counts only without a Rule
	Security    *model.HostTLS // of the host, also without a Rule; may be nil

	partition        string // the Owner of the part that has decided; empty if the host has no Parts
	hasNativeVariant bool   // the host has NativeVariant
	hasTLS           bool   // the namespace of Rule has TLS for its host, or for a more specific one with the same name
}

// RedirectsToHTTPS reports whether the request is redirected if the client has used plain HTTP.
func (r Result) RedirectsToHTTPS() bool {
	rule := cmp.Or(r.Rule, r.Unmatched)
	if rule == nil {
		return false
	}
	when := rule.Policy.HTTPSRedirect
	return when == model.RedirectAlways || (when == model.RedirectTLSHosts && r.hasTLS)
}

// Lookup finds the rule for a request. It allocates nothing, unless it refuses the request or runs snippets.
func (t Table) Lookup(req Request, vars Variables) Result { return t.Port(req.Port).Lookup(req, vars) }

// Lookup is Table.Lookup at this port, whatever q.Port is.
func (p *Port) Lookup(q Request, value Variables) Result {
	l := p.Listener(q.Host)
	if l == nil {
		return Result{}
	}
	if p.TLS && (l.ForwardsStreams() || (q.SNI != q.Host && p.Listener(q.SNI) != l)) {
		return Result{Misdirected: true}
	}

	found := l.matchPath(&q, q.Path.Normalized, ruleSelector{}, value)
	if p.isHealthProbe(q, found.Rule) {
		return Result{Rule: p.HealthRule}
	}

	hasOwnReading := found.hasNativeVariant
	ok := l.checkAlternativePaths(&found, &q, ruleSelector{}, value)
	if ok && hasOwnReading && cmp.Or(found.Rule, p.Fallback) != nil {
		ok = l.checkNativeVariant(&found, &q, value)
	}
	if !ok {
		return found
	}

	if found.Rule == nil {
		found.Rule = p.Fallback
		if p.Fallback.needsSnippetRun() && found.SnippetRule == nil {
			alone := Listener{Hosts: HostMap[*Host]{}.With(HostPattern{}, &Host{Rules: NewRules(p.Fallback)})}
			ran := alone.matchPath(&q, q.Path.Normalized, ruleSelector{}, value)
			alone.checkAlternativePaths(&ran, &q, ruleSelector{}, value)
			found.SnippetRule, found.Rule = p.Fallback, ran.Rule
		}
	}

	if r := cmp.Or(found.Rule, found.Unmatched); r != nil && r.isBlockedByHeader(value) {
		found.Rule = r.rejectionRule(errorResponse(403, "Forbidden", "Requests from this client are not allowed."))
	}
	return found
}

// ruleSelector says which rules of a host a look-up uses.
type ruleSelector struct {
	nativeVariant bool
	partition     string // the Owner of one of its Parts; empty: the path chooses
}

// checkNativeVariant adds the protection of the host's NativeVariant to a result. It returns false if the request is refused
// as ambiguous.
func (l *Listener) checkNativeVariant(found *Result, q *Request, value Variables) bool {
	lookUp := func(in ruleSelector) Result {
		other := l.matchPath(q, q.Path.Normalized, in, value)
		l.checkAlternativePaths(&other, q, in, value) // a refusal is the strictest result
		return other
	}
	first, own := found.partition, lookUp(ruleSelector{nativeVariant: true})
	if ok := found.keepStricter(own); !ok || first == own.partition {
		return ok
	}
	// The readings have chosen two namespaces. The one that gets the request decides by both, as if it were alone.
	*found = lookUp(ruleSelector{partition: found.partition})
	return found.keepStricter(lookUp(ruleSelector{nativeVariant: true, partition: found.partition}))
}

// checkAlternativePaths adds the protection of the other readings of a request to a result. It returns false if the request
// is refused as ambiguous.
func (l *Listener) checkAlternativePaths(found *Result, q *Request, in ruleSelector, value Variables) bool {
	withTarget := func(path, target string) Result {
		return l.matchPath(q, path, in, func(name string) string {
			if name == "request_uri" {
				return target
			}
			return value(name)
		})
	}

	// Conditions see the address in its normal form, but nginx shows it to them as the client wrote it.
	if found.readsRequestURI() && value(RawRequestURIVariable) != value("request_uri") {
		found.keepStricter(withTarget(q.Path.Normalized, value(RawRequestURIVariable)))
	}

	for _, reading := range q.Path.Alternatives {
		other := l.matchPath(q, reading, in, value)
		if (!q.Path.HasUnsafeEscapes && !found.keepStricter(other)) || (q.Path.HasUnsafeEscapes && !found.requireSameRule(other)) {
			return false
		}
		if q.Path.HasUnsafeEscapes && other.readsRequestURI() {
			query := strings.TrimPrefix(value("request_uri"), q.Path.Escaped)
			if !found.requireSameRule(withTarget(reading, Escape(reading)+query)) {
				return false
			}
		}
	}
	return true
}

func (r *Result) readsRequestURI() bool {
	return r.Rule != nil && r.Rule.SnippetResult != nil && r.Rule.SnippetResult.readsRequestURI
}

// isHealthProbe reports whether Health comes before the rule for a request, which may be nil. As in nginx, it gives way
// to a regular expression, and to a path that is as long. It takes nothing from a class that was not taken over.
func (p *Port) isHealthProbe(q Request, r *Rule) bool {
	return p.HealthRule != nil && p.HealthRule.MatchesPath(q.Path.Normalized) && !p.ServesHost(q.Host) &&
		(r == nil || (r.Controller.IsTakenOver() && r.Type != model.PathRegex && len(r.Path) < len(p.HealthRule.Path)))
}

// ForwardsStreams reports whether the listener gives whole TLS connections to backends, and reads no requests.
func (l *Listener) ForwardsStreams() bool { return l.Spec != nil && l.Spec.Protocol == model.ListenTLS }

// matchPath finds the rule for one reading of a path.
func (l *Listener) matchPath(q *Request, path string, in ruleSelector, value Variables) (found Result) {
	var room [3]*TLS // of the name, its wildcard and every name
	secured := room[:0]
	l.Hosts.findMostSpecific(q.Host, func(h *Host) bool {
		if h.TLS != nil {
			secured = append(secured, h.TLS)
		}

		found.hasNativeVariant = h.NativeVariant != nil
		if found.hasNativeVariant && in.nativeVariant {
			h = h.NativeVariant
		}

		if h.Partitions != nil {
			switch n := slices.IndexFunc(h.Partitions, func(part *Host) bool { return part.OwnerNamespace == in.partition }); {
			case n >= 0:
				h = h.Partitions[n]
			case q.Path.HasUnsafeEscapes:
				h = h.partitionFor(path, value)
			default:
				h = h.partitionFor(q.Path.Normalized, value)
			}
			found.partition = h.OwnerNamespace
		}

		found.Rule = h.Rules.FirstMatch(path, value)
		found.hasTLS = slices.ContainsFunc(secured, func(t *TLS) bool { return t.ForNamespace(h.OwnerNamespace) != nil })
		found.Security = h.Security
		found.Unmatched = h.Unmatched
		if found.Rule.needsSnippetRun() || (found.Rule == nil && h.ServerBlock != nil) {
			found.SnippetRule = cmp.Or(found.Rule, h.ServerBlock)
			found.Rule = h.runSnippets(found.Rule, path, q.Path, value)
		}
		return found.Rule != nil || !h.FallThrough
	})
	return found
}

// Listener returns the listener for a name; nil if there is none. Like all methods of Port, it may be called on nil.
func (p *Port) Listener(name string) *Listener {
	if p == nil {
		return nil
	}
	return p.Listeners.findMostSpecific(name, func(*Listener) bool { return true })
}

// findHost returns the most specific host for a name that accept takes; nil if there is none.
func (p *Port) findHost(name string, accept func(*Host) bool) *Host {
	if l := p.Listener(name); l != nil {
		return l.Hosts.findMostSpecific(name, accept)
	}
	return nil
}

// Host returns the first host that decides about the requests for a name; nil if there is none. It skips hosts that
// only have a certificate.
func (p *Port) Host(name string) *Host {
	return p.findHost(name, func(h *Host) bool { return !h.FallThrough || h.Passthrough != nil || len(h.Rules.All()) > 0 })
}

// ServesHost reports whether there are rules for a name or for its wildcard. Rules for every name do not count.
func (p *Port) ServesHost(name string) bool {
	h := p.Host(name)
	return h != nil && h.Name != ""
}

// HostTLS returns the TLS of the most specific host for a server name; nil if there is none. Only the namespace that
// gets the requests for the name has a say. But any rule without a host can stand in for a missing default certificate.
func (p *Port) HostTLS(sni string) (found *TLS) {
	ruling := p.Host(sni)
	noDefault := p.DefaultCertificate(sni) == nil
	var standIn *TLS
	p.findHost(sni, func(h *Host) bool {
		switch {
		case h.Name == "" && !noDefault:
		case ruling == nil:
			found = h.TLS
		default:
			found = cmp.Or(h.TLS.ForNamespace(ruling.OwnerNamespace), h.OtherNamespacesTLS.ForNamespace(ruling.OwnerNamespace))
			for t := h.TLS; t != nil && standIn == nil && noDefault; t = t.Next {
				if h.Name == "" || (ruling.Name == "" && t.AnyHost) {
					standIn = t
				}
			}
		}
		return found != nil
	})
	return cmp.Or(found, standIn)
}

// Certificate returns the certificate for a server name: that of its host, or else that of its listener. It returns nil
// if neither has one.
func (p *Port) Certificate(sni string) *model.Certificate {
	if t := p.HostTLS(sni); t != nil && t.Certificate != nil {
		return t.Certificate
	}
	return p.DefaultCertificate(sni)
}

// DefaultCertificate returns the certificate for a server name whose host has none; nil if there is none.
func (p *Port) DefaultCertificate(sni string) *model.Certificate {
	if h := p.Host(sni); h != nil && h.DefaultCertificate != nil {
		return h.DefaultCertificate
	}
	if l := p.Listener(sni); l != nil {
		return l.Certificate
	}
	return nil
}

// PassthroughRule returns the rule for TLS connections that go to a backend as they are, by their server name. It
// returns nil if the proxy terminates TLS.
func (p *Port) PassthroughRule(sni string) *Rule {
	if p == nil || !p.HasPassthrough {
		return nil
	}
	if h := p.Host(sni); h != nil {
		return h.Passthrough
	}
	return nil
}
