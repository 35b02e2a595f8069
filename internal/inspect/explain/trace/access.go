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

// source is an address, or a range of them, that a proxy may see for the client.
type source struct {
	netip.Prefix
	why string // as in explain.Backend
}

func (s source) String() string {
	if s.IsSingleIP() {
		return s.Addr().String()
	}
	return s.Prefix.String()
}

// denied reports whether the lists keep out all of its addresses.
func (s source) denied(a *model.AccessControl) bool {
	return s.IsValid() && !a.Admits(s.Addr()) && !slices.ContainsFunc(slices.Concat(a.Allow, a.Deny),
		func(p netip.Prefix) bool { return p.Bits() > s.Bits() && p.Overlaps(s.Prefix) })
}

// sourcesAtProxy returns one source for each proxy. An unknown one is invalid.
func (t *trace) sourcesAtProxy() (all []source) {
	one := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
	ipv6 := cmp.Or(t.r.Addr.Addr(), t.from.Addr).Is6()
	own := source{one(t.from.own(ipv6)), explain.SourceUnchanged}
	n := t.Snapshot.NodeByName(t.from.Node)
	if t.FromManifests && t.from.Kind != explain.FromLAN {
		return []source{{}}
	} else if n != nil && t.from.Assumed && (!t.APIOnly || t.LocalDNS) {
		for _, cidr := range n.PodCIDRs {
			if cidr.Addr().Is6() == ipv6 {
				own.Prefix = cidr
			}
		}
	}

	for _, c := range t.r.Backends {
		if seen, _ := netip.ParseAddr(c.Source); c.SourceReason == explain.SourceUnchanged && !seen.IsValid() {
			all = append(all, own)
		} else {
			all = append(all, source{one(seen), c.SourceReason})
		}
	}

	switch s, n := t.front, t.DefaultNode(); {
	case len(all) > 0:
		return all
	case s != nil && n != nil && s.ExternalTrafficPolicy == model.Cluster && s.Type == model.TypeLoadBalancer &&
		!t.FromManifests:
		return []source{{one(n.Addr(ipv6)), "masqueraded because externalTrafficPolicy of Service " + s.Name.String() +
			" is Cluster"}}
	}
	return []source{own}
}

// admitted applies the address lists of a rule to the client, as the proxies see it, and notes the other conditions.
func (t *trace) admitted(rule *table.Rule) {
	a := rule.Policy.Access
	r := t.r
	if a == nil || r.Fails() {
		return
	}

	login, sources := a.Basic != nil || a.External != nil, t.sourcesAtProxy()
	denied := slices.DeleteFunc(slices.Clone(sources), func(s source) bool { return !s.denied(a) })
	lists := "the denylist has " + explain.Join(a.Deny)
	if len(a.Allow) > 0 && (len(denied) == 0 || !model.PrefixesContain(a.Deny, denied[0].Addr())) {
		lists = "the allowlist admits only " + explain.Join(a.Allow)
	}

	d := model.Finding{
		Code: model.SourceDenied,
		Text: fmt.Sprintf("the source ranges of %s seem to keep the client out: %s", rule.Source, lists),
		Fix:  "allow that address in the annotations of " + rule.Source.String(),
	}
	if len(a.Allow)+len(a.Deny) == 0 {
		lists = ""
	}

	switch {
	case login && a.SatisfyAny && lists != "":
		r.Notef("%s; clients that this keeps out must log in", lists)
		return
	case login:
		r.Notef("clients must log in")
	}

	if len(denied) == 0 {
		if lists != "" {
			r.Notef("%s", lists)
			if t.APIOnly || !sources[0].IsSingleIP() {
				t.forbidden = d.Fixf("allow the address that the proxy's log shows")
			}
		}
		return
	}

	d.Text = fmt.Sprintf("the source ranges of %s do not let %s in: %s", rule.Source, denied[0], lists)
	if why := denied[0].why; why != explain.SourceUnchanged {
		d.Text += "; the proxy sees this address, since the client's is " + why
		d.Fix = "keep the client's address with externalTrafficPolicy: Local"
	}

	edge := cmp.Or(rule.Controller, new(model.ProxyConfig)).TrustedProxies
	// Behind a load balancer that explain does not see, the proxy may get another address.
	t.forbidden = d
	if len(denied) < len(sources) || edge.ProxyProtocol ||
		(t.APIOnly && denied[0].why != explain.SourceUnchanged && (edge.UseRealIP || (t.front != nil &&
			len(t.front.LoadBalancerHosts) > 0))) {
		r.AddDoubt(d)
		return
	}

	if edge.UseRealIP && model.PrefixesContain(edge.Ranges, denied[0].Addr()) {
		r.Notef("if the client is a proxy itself, the address in its header counts instead")
	}

	r.Refuse(model.SourceDenied, "%s", explain.ForbiddenReason(d))
	r.Advise("%s", d.Fix)
	r.SetRootCause(d)
}
