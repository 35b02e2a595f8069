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

// clientSource is the address, or the range of addresses, that a proxy may see as the client's.
type clientSource struct {
	netip.Prefix
	reason string // why the proxy sees this address; see explain.Backend.SourceReason
}

func (s clientSource) String() string {
	if s.IsSingleIP() {
		return s.Addr().String()
	}
	return s.Prefix.String()
}

// isDeniedBy reports whether the allowlist and denylist reject every address of s.
func (s clientSource) isDeniedBy(access *model.AccessControl) bool {
	if !s.IsValid() || access.Admits(s.Addr()) {
		return false
	}

	// The first address of s is rejected. But if a list entry covers only part of s, other addresses may be admitted.
	coversPart := func(p netip.Prefix) bool { return p.Bits() > s.Bits() && p.Overlaps(s.Prefix) }
	return !slices.ContainsFunc(slices.Concat(access.Allow, access.Deny), coversPart)
}

// sourcesAtProxy returns the client's source address as each Ingress proxy sees it. If an address is unknown, its entry
// has an invalid prefix.
func (t *trace) sourcesAtProxy() (sources []clientSource) {
	hostPrefix := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
	ipv6 := cmp.Or(t.result.Addr.Addr(), t.from.Addr).Is6()
	unchanged := clientSource{hostPrefix(t.from.ownAddr(ipv6)), explain.SourceUnchanged}
	n := t.Snapshot.NodeByName(t.from.Node)

	// In manifests, the addresses of pods and nodes are placeholders, so the source is unknown.
	if t.FromManifests && t.from.Kind != explain.FromLAN {
		return []clientSource{{}}
	}
	// The query names no client pod, so the source may be any address in the pod CIDR of node n.
	if n != nil && t.from.IsAnyPod && (!t.APIOnly || t.HasNodeLocalDNS) {
		for _, cidr := range n.PodCIDRs {
			if cidr.Addr().Is6() == ipv6 {
				unchanged.Prefix = cidr
			}
		}
	}

	for _, backend := range t.result.Backends {
		seen, _ := netip.ParseAddr(backend.Source)
		if backend.SourceReason == explain.SourceUnchanged && !seen.IsValid() {
			sources = append(sources, unchanged)
		} else {
			sources = append(sources, clientSource{hostPrefix(seen), backend.SourceReason})
		}
	}

	if len(sources) > 0 {
		return sources
	}

	// The trace skipped the path to the Ingress controller, so infer the source from the controller's Service.
	svc := t.controllerService
	node := t.DefaultNode()
	masquerades := svc != nil && svc.ExternalTrafficPolicy == model.Cluster && svc.Type == model.TypeLoadBalancer
	if masquerades && node != nil && !t.FromManifests {
		reason := "masqueraded because externalTrafficPolicy of Service " + svc.Name.String() + " is Cluster"
		return []clientSource{{Prefix: hostPrefix(node.Addr(ipv6)), reason: reason}}
	}
	return []clientSource{unchanged}
}

// checkGuards applies the checks of the other rules that a request could belong to. Only minato's proxy does that.
func (t *trace) checkGuards(guards []*table.Rule, servedByMinato bool) {
	for _, guard := range guards {
		if !servedByMinato {
			t.result.Notef("the request could also belong to %s, whose checks only minato would apply", guard.Origin())
			continue
		}
		t.result.Notef("the request must also pass the checks of %s, to which it could belong", guard.Origin())
		t.checkAccess(guard)
	}
}

// checkAccess applies a rule's allowlist and denylist to the client address that the proxies see. It also notes whether
// clients must log in.
func (t *trace) checkAccess(rule *table.Rule) {
	access := rule.Policy.Access
	r := t.result
	if access == nil || r.Fails() {
		return
	}

	needsLogin := access.Basic != nil || access.External != nil
	sources := t.sourcesAtProxy()
	denied := slices.DeleteFunc(slices.Clone(sources), func(s clientSource) bool { return !s.isDeniedBy(access) })
	// The message quotes the allowlist, unless that is empty or the client is on the denylist.
	listsText := "the denylist has " + explain.Join(access.Deny)
	if len(access.Allow) > 0 && (len(denied) == 0 || !model.PrefixesContain(access.Deny, denied[0].Addr())) {
		listsText = "the allowlist admits only " + explain.Join(access.Allow)
	}

	finding := model.Finding{
		Code: model.SourceDenied,
		Text: fmt.Sprintf("the source ranges of %s seem to keep the client out: %s", rule.Source, listsText),
		Fix:  "allow that address in the annotations of " + rule.Source.String(),
	}
	if name := rule.Policy.ProtectionConfigMap; name != "" {
		finding.Fix = fmt.Sprintf("allow that address in ConfigMap %s/%s", rule.Source.Namespace, name)
	}
	if len(access.Allow)+len(access.Deny) == 0 {
		listsText = ""
	}

	switch {
	case needsLogin && access.SatisfyAny && listsText != "":
		r.Notef("%s; clients that this keeps out must log in", listsText)
		return
	case needsLogin:
		r.Notef("clients must log in")
	}

	// The client seems to be admitted. If its address is uncertain, save the finding to explain a 403 during --probe.
	if len(denied) == 0 {
		if listsText != "" {
			r.Notef("%s", listsText)
			if t.APIOnly || !sources[0].IsSingleIP() {
				t.sourceRangeDenial = finding.Fixf("allow the address that the proxy's log shows")
			}
		}
		return
	}

	finding.Text = fmt.Sprintf("the source ranges of %s do not let %s in: %s", rule.Source, denied[0], listsText)
	if why := denied[0].reason; why != explain.SourceUnchanged {
		finding.Text += "; the proxy sees this address, since the client's is " + why
		finding.Fix = "keep the client's address with externalTrafficPolicy: Local"
	}

	t.sourceRangeDenial = finding

	// Behind a load balancer that explain cannot see, the proxy may get a different client address.
	trusted := cmp.Or(rule.ProxyConfig, new(model.ProxyConfig)).TrustedProxies
	hasBalancerHost := t.controllerService != nil && len(t.controllerService.LoadBalancerHosts) > 0
	sourceUncertain := t.APIOnly && denied[0].reason != explain.SourceUnchanged && (trusted.UseRealIP || hasBalancerHost)
	if len(denied) < len(sources) || trusted.ProxyProtocol || sourceUncertain {
		r.AddDoubt(finding)
		return
	}

	if trusted.UseRealIP && model.PrefixesContain(trusted.Ranges, denied[0].Addr()) {
		r.Notef("if the client is a proxy itself, the address in its header counts instead")
	}

	r.Refuse(model.SourceDenied, "%s", r.ForbiddenReason(finding))
	r.Advise("%s", finding.Fix)
	r.SetRootCause(finding)
}
