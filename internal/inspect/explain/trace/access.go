package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route/table"
)

// clientSource is an address, or a range of them, that a proxy may see for the client.
type clientSource struct {
	netip.Prefix
	reason string // as in explain.Backend
}

func (s clientSource) String() string {
	if s.IsSingleIP() {
		return s.Addr().String()
	}
	return s.Prefix.String()
}

// isDeniedBy reports whether the lists keep out all of its addresses.
func (s clientSource) isDeniedBy(access *model.AccessControl) bool {
	return s.IsValid() && !access.Admits(s.Addr()) && !slices.ContainsFunc(slices.Concat(access.Allow, access.Deny),
		func(p netip.Prefix) bool { return p.Bits() > s.Bits() && p.Overlaps(s.Prefix) })
}

// sourcesAtProxy returns one source for each proxy. An unknown one is invalid.
func (t *trace) sourcesAtProxy() (sources []clientSource) {
	hostPrefix := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
	ipv6 := cmp.Or(t.result.Addr.Addr(), t.from.Addr).Is6()
	unchanged := clientSource{hostPrefix(t.from.ownAddr(ipv6)), explain.SourceUnchanged}
	n := t.Snapshot.NodeByName(t.from.Node)
	if t.FromManifests && t.from.Kind != explain.FromLAN {
		return []clientSource{{}}
	} else if n != nil && t.from.Assumed && (!t.APIOnly || t.LocalDNS) {
		for _, cidr := range n.PodCIDRs {
			if cidr.Addr().Is6() == ipv6 {
				unchanged.Prefix = cidr
			}
		}
	}

	for _, c := range t.result.Backends {
		if seen, _ := netip.ParseAddr(c.Source); c.SourceReason == explain.SourceUnchanged && !seen.IsValid() {
			sources = append(sources, unchanged)
		} else {
			sources = append(sources, clientSource{hostPrefix(seen), c.SourceReason})
		}
	}

	switch s, n := t.controllerService, t.DefaultNode(); {
	case len(sources) > 0:
		return sources
	case s != nil && n != nil && s.ExternalTrafficPolicy == model.Cluster && s.Type == model.TypeLoadBalancer &&
		!t.FromManifests:
		return []clientSource{{hostPrefix(n.Addr(ipv6)), "masqueraded because externalTrafficPolicy of Service " + s.Name.String() +
			" is Cluster"}}
	}
	return []clientSource{unchanged}
}

// checkAccess applies the address lists of a rule to the client, as the proxies see it, and notes the other conditions.
func (t *trace) checkAccess(rule *table.Rule) {
	access := rule.Policy.Access
	r := t.result
	if access == nil || r.Fails() {
		return
	}

	needsLogin, sources := access.Basic != nil || access.External != nil, t.sourcesAtProxy()
	denied := slices.DeleteFunc(slices.Clone(sources), func(s clientSource) bool { return !s.isDeniedBy(access) })
	lists := "the denylist has " + explain.Join(access.Deny)
	if len(access.Allow) > 0 && (len(denied) == 0 || !model.PrefixesContain(access.Deny, denied[0].Addr())) {
		lists = "the allowlist admits only " + explain.Join(access.Allow)
	}

	finding := model.Finding{
		Code: model.SourceDenied,
		Text: fmt.Sprintf("the source ranges of %s seem to keep the client out: %s", rule.Source, lists),
		Fix:  "allow that address in the annotations of " + rule.Source.String(),
	}
	if len(access.Allow)+len(access.Deny) == 0 {
		lists = ""
	}

	switch {
	case needsLogin && access.SatisfyAny && lists != "":
		r.Notef("%s; clients that this keeps out must log in", lists)
		return
	case needsLogin:
		r.Notef("clients must log in")
	}

	if len(denied) == 0 {
		if lists != "" {
			r.Notef("%s", lists)
			if t.APIOnly || !sources[0].IsSingleIP() {
				t.forbidden = finding.Fixf("allow the address that the proxy's log shows")
			}
		}
		return
	}

	finding.Text = fmt.Sprintf("the source ranges of %s do not let %s in: %s", rule.Source, denied[0], lists)
	if why := denied[0].reason; why != explain.SourceUnchanged {
		finding.Text += "; the proxy sees this address, since the client's is " + why
		finding.Fix = "keep the client's address with externalTrafficPolicy: Local"
	}

	trusted := cmp.Or(rule.Controller, new(model.ProxyConfig)).TrustedProxies
	// Behind a load balancer that explain does not see, the proxy may get another address.
	t.forbidden = finding
	if len(denied) < len(sources) || trusted.ProxyProtocol ||
		(t.APIOnly && denied[0].reason != explain.SourceUnchanged && (trusted.UseRealIP || (t.controllerService != nil &&
			len(t.controllerService.LoadBalancerHosts) > 0))) {
		r.AddDoubt(finding)
		return
	}

	if trusted.UseRealIP && model.PrefixesContain(trusted.Ranges, denied[0].Addr()) {
		r.Notef("if the client is a proxy itself, the address in its header counts instead")
	}

	r.Refuse(model.SourceDenied, "%s", explain.ForbiddenReason(finding))
	r.Advise("%s", finding.Fix)
	r.SetRootCause(finding)
}
