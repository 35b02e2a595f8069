package lookup

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// failIfDNSDown fails the lookup if the cluster's DNS Service has no ready backend, and reports whether it did.
func (l *lookup) failIfDNSDown() bool {
	if l.HasNodeLocalDNS || l.FromManifests || l.DNSService.Name == "" {
		return false
	}

	s := l.Snapshot.Service(l.DNSService)
	if s == nil {
		if l.APIOnly {
			l.result.Uncheckedf("whether the cluster's DNS runs, because no Service %s is visible", l.DNSService)
		}
		return false
	}

	for b := range s.AllBackends() {
		if b.Protocol == model.UDP && b.CanServe() {
			return false
		}
	}

	l.result.Lookup.DNSDown = true
	l.result.FailLookup(model.DNSUnavailable, "the cluster's DNS does not answer: Service %s has no ready backend", s.Name)
	d := l.DiagnoseNoBackends(s, nil, l.ServiceEndpoints(s, l.result), l.result)
	l.result.SetRootCause(model.DNSUnavailable.Finding(d.Text, d.Fix))
	return true
}

// queryClusterDNS resolves a name as the cluster's DNS would, including the directives of its Corefile.
func (l *lookup) queryClusterDNS(name string) dns.Resolution {
	for _, text := range l.Corefile.Unsupported[:min(len(l.Corefile.Unsupported), explain.MaxAdvice)] {
		l.result.Uncheckedf("a part of the Corefile that minato does not evaluate: %s", text)
	}
	if l.Corefile.Resolve == nil {
		return l.Names.Resolve(name)
	}
	return l.Corefile.Resolve(l.Names.Resolve, name, l.from.Addr)
}

// describeDirective names the Corefile directive that produced an answer. It returns "" for ordinary answers.
func describeDirective(a dns.Resolution) string {
	switch {
	case a.RewrittenName != "":
		return "a rewrite in the Corefile to " + a.RewrittenName
	case a.AnsweredBy != "" && len(a.Addrs) > 0:
		return a.AnsweredBy + " in the Corefile"
	}
	return ""
}

// failIfCorefileOverrides fails the lookup if a Corefile directive is the reason why name has no address. It returns
// false if the search should continue.
func (l *lookup) failIfCorefileOverrides(name string, answer dns.Resolution) bool {
	record := l.result.Lookup
	switch {
	case answer.AnsweredBy == "acl" && (name == record.Name || l.ServiceByFQDN(name) != nil):
		l.result.FailLookup(model.NameOverridden, "an acl in the Corefile keeps this client from asking for %s", name)
	// A directive such as hosts or template hides a Service.
	case answer.AnsweredBy != "" && l.ServiceByFQDN(name) != nil:
		l.result.FailLookup(model.NameOverridden, "the Corefile answers for %s before it looks at Services: %s", name,
			record.Steps[len(record.Steps)-1].Answer)
		l.result.Advise("hosts and template pass other names on only with `fallthrough`, and the block needs `kubernetes`")
	// Do not blame the Corefile for a name inside the cluster, or for one that the search path has produced.
	case name != record.Name || !l.isExternalName(name):
		return false
	case (answer.RewrittenName != "" && !answer.NeedsUpstream) || answer.AnsweredBy != "":
		l.result.FailLookup(model.NameOverridden, "the Corefile decides about %s: %s", name,
			record.Steps[len(record.Steps)-1].Answer)
		suggester{l}.recordMissingService(strings.TrimSuffix(answer.RewrittenName, "."))
	default:
		return false
	}

	l.result.Advise("`kubectl -n kube-system edit configmap coredns` changes the Corefile")
	return true
}

// finishIfCannotQueryUpstream ends the lookup if name is outside the cluster and explain cannot ask the DNS servers
// that would know it. It reports whether it ended the lookup.
func (l *lookup) finishIfCannotQueryUpstream(name string, answer dns.Resolution) bool {
	meantAsExternal := (answer.CNAME != "" && strings.Contains(name, ".")) ||
		(l.isExternalName(l.result.Lookup.Name) && answer.CNAME == "")
	// A stub domain is a zone that the Corefile forwards to its own servers. Detect one by comparing with the servers for
	// the name "invalid", which are the default ones.
	inStubDomain := l.APIOnly && len(answer.Upstreams) > 0 &&
		!slices.Equal(answer.Upstreams, l.queryClusterDNS("invalid").Upstreams)
	if !meantAsExternal || (!l.skipsUpstream() && !inStubDomain) {
		return false
	}

	// A name with a search domain appended is unlikely to exist upstream, so let the search go on. The exception is a name
	// in a stub domain outside the cluster domain.
	fromSearchPath := answer.CNAME == "" && answer.RewrittenName == "" && name != l.result.Lookup.Name
	if fromSearchPath && (!inStubDomain || strings.HasSuffix(name, "."+l.Zone.Domain)) {
		return false
	}

	// The name may be POD.SERVICE, which only looks like an external name. If so, explain why the pod has no record.
	localSuffix := "." + l.from.Namespace + ".svc." + l.domain
	_, service, _ := strings.Cut(name, ".")
	isBelowService := answer.CNAME == "" && l.ServiceByFQDN(service+localSuffix) != nil
	if isBelowService && (suggester{l}).explainPodName(name+localSuffix) {
		return true
	}

	l.finishAtExternalName(name, cmp.Or(explain.Join(answer.Upstreams), "the upstream servers"))
	return true
}

// skipsUpstream reports whether explain sends no real DNS queries, so that external names stay unresolved.
func (l *lookup) skipsUpstream() bool { return l.FromManifests || l.BulkMode }

// finishAtExternalName ends the lookup without an address, and records that resolving name is up to servers.
func (l *lookup) finishAtExternalName(name, servers string) {
	l.result.Lookup.ExternalName = name
	l.result.Deliver("%s is outside the cluster, and is left to %s", name, servers)
	l.result.Uncheckedf("whether %s has an address, and whether that machine answers", name)
}

// noteLocalResolverUsed records that an external name was resolved by this machine's resolver, whose answer may differ
// from the one that pods get.
func (l *lookup) noteLocalResolverUsed(name string) {
	if l.APIOnly && l.from.Kind != explain.FromLAN {
		l.result.Uncheckedf("whether the cluster's upstream servers answer for %s as the resolver of this machine does", name)
	}
}
