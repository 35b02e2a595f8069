package lookup

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// noServer ends the explanation if the cluster's DNS cannot answer. It returns false if it can.
func (l *lookup) noServer() bool {
	if l.LocalDNS || l.FromManifests || l.DNSService.Name == "" {
		return false
	}

	s := l.Snapshot.Service(l.DNSService)
	if s == nil {
		if l.APIOnly {
			l.r.Uncheckedf("whether the cluster's DNS runs, because no Service %s is visible", l.DNSService)
		}
		return false
	}

	for b := range s.AllBackends() {
		if b.Protocol == model.UDP && (b.Ready || b.Serving) {
			return false
		}
	}

	l.r.Lookup.DNSDown = true
	l.r.FailLookup(model.DNSUnavailable, "the cluster's DNS does not answer: Service %s has no ready backend", s.Name)
	d := l.DiagnoseNoBackends(s, nil, l.ServiceEndpoints(s, l.r), l.r)
	l.r.SetRootCause(model.DNSUnavailable.Finding(d.Text, d.Fix))
	return true
}

// query answers as the cluster's DNS does, with all of its Corefile.
func (l *lookup) query(name string) dns.Resolution {
	for _, text := range l.Corefile.Unsupported[:min(len(l.Corefile.Unsupported), explain.MaxAdvice)] {
		l.r.Uncheckedf("a part of the Corefile that minato does not evaluate: %s", text)
	}
	if l.Corefile.Resolve == nil {
		return l.Names.Resolve(name)
	}
	return l.Corefile.Resolve(l.Names.Resolve, name, l.from.Addr)
}

// directiveOf names the directive that has made an answer; empty for the usual ones.
func directiveOf(a dns.Resolution) string {
	switch {
	case a.RewrittenName != "":
		return "a rewrite in the Corefile to " + a.RewrittenName
	case a.AnsweredBy != "" && len(a.Addrs) > 0:
		return a.AnsweredBy + " in the Corefile"
	}
	return ""
}

// stoppedByCorefile ends at a name without an address if a directive is the reason. It returns false if the search
// goes on.
func (l *lookup) stoppedByCorefile(name string, a dns.Resolution) bool {
	found := l.r.Lookup
	switch {
	case a.AnsweredBy == "acl" && (name == found.Name || l.ServiceByFQDN(name) != nil):
		l.r.FailLookup(model.NameOverridden, "an acl in the Corefile keeps this client from asking for %s", name)
	case a.AnsweredBy != "" && l.ServiceByFQDN(name) != nil:
		l.r.FailLookup(model.NameOverridden, "the Corefile answers for %s before it looks at Services: %s", name,
			found.Steps[len(found.Steps)-1].Answer)
		l.r.Advise("hosts and template pass other names on only with `fallthrough`, and the block needs `kubernetes`")
	case name != found.Name || !l.isOutside(name):
		return false
	case (a.RewrittenName != "" && !a.NeedsUpstream) || a.AnsweredBy != "":
		l.r.FailLookup(model.NameOverridden, "the Corefile decides about %s: %s", name,
			found.Steps[len(found.Steps)-1].Answer)
		mistake{l}.blameService(strings.TrimSuffix(a.RewrittenName, "."))
	default:
		return false
	}

	l.r.Advise("`kubectl -n kube-system edit configmap coredns` changes the Corefile")
	return true
}

// cannotAsk ends at a name whose answer is known only to servers that explain cannot ask. It returns false otherwise.
func (l *lookup) cannotAsk(name string, a dns.Resolution) bool {
	meant := (a.CNAME != "" && strings.Contains(name, ".")) || (l.isOutside(l.r.Lookup.Name) && a.CNAME == "")
	// a stub domain
	private := l.APIOnly && len(a.Upstreams) > 0 && !slices.Equal(a.Upstreams, l.query("invalid").Upstreams)

	// Upstream servers hardly know a name that the search path has made, unless they are those of its stub domain.
	made := a.CNAME == "" && a.RewrittenName == "" && name != l.r.Lookup.Name
	if !meant || (!l.asksNobody() && !private) || (made && (!private || strings.HasSuffix(name, "."+l.Zone.Domain))) {
		return false
	}

	own := "." + l.from.Namespace + ".svc." + l.domain
	if _, service, _ := strings.Cut(name, "."); a.CNAME == "" && l.ServiceByFQDN(service+own) != nil &&
		(mistake{l}).podName(name+own) {
		return true // POD.SERVICE only looks like a name outside
	}

	l.leave(name, cmp.Or(explain.Join(a.Upstreams), "the upstream servers"))
	return true
}

// asksNobody reports whether the names outside the cluster stay unresolved.
func (l *lookup) asksNobody() bool { return l.FromManifests || l.Brief }

// leave ends at a name outside the cluster that only some servers know.
func (l *lookup) leave(name, servers string) {
	l.r.Lookup.ExternalName = name
	l.r.Deliver("%s is outside the cluster, and is left to %s", name, servers)
	l.r.Uncheckedf("whether %s has an address, and whether that machine answers", name)
}

// askedHere records that the answer for a name outside the cluster is that of another resolver than the pods have.
func (l *lookup) askedHere(name string) {
	if l.APIOnly && l.from.Kind != explain.FromLAN {
		l.r.Uncheckedf("whether the cluster's upstream servers answer for %s as the resolver of this machine does", name)
	}
}
