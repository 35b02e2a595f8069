package policy

import (
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// withVendors adds the policies of other APIs to those of a namespace. Cilium applies no ipBlock to pods and nodes.
func (f *Facts) withVendors(own []model.NetworkPolicy, namespace string) []model.NetworkPolicy {
	if f.world.Instance {
		return own
	}
	outsideOnly := func(written []model.PolicyRule) []model.PolicyRule {
		rules := slices.Clone(written)
		for i := range rules {
			rules[i].Peers = slices.Clone(rules[i].Peers)
			for j, peer := range rules[i].Peers {
				if peer.Block.IsValid() {
					rules[i].Peers[j].Entity = model.EntityWorld
				}
			}
		}
		return rules
	}
	for i, p := range own {
		if f.cilium() {
			own[i].IngressRules, own[i].EgressRules = outsideOnly(p.IngressRules), outsideOnly(p.EgressRules)
		}
	}
	return slices.Concat(own, f.world.Vendors.Policies[namespace], f.world.Vendors.Policies[""])
}

// cilium reports whether Cilium is known to enforce the policies. It keeps the identity of a client through SNAT.
func (f *Facts) cilium() bool { return f.world.Vendors.Cilium && !f.world.Instance }

// forNamespaces names the means by which a rule selects pods in other namespaces.
func (f *Facts) forNamespaces() string {
	if f.cilium() {
		return "a namespaceSelector (in Cilium's policies, the label io.kubernetes.pod.namespace)"
	}
	return "a namespaceSelector"
}

// ofCilium reports whether Cilium's own proxy passes a request on.
func (f *Facts) ofCilium(r *explain.Result) bool {
	class := ""
	if i := f.world.Snapshot.Ingress(r.HTTP.Ingress); i != nil {
		class = i.Class + f.world.Classes[i.Class].Controller
	} else if r.Gateway != nil {
		class = r.Gateway.Class + r.Gateway.Controller
	}
	return f.cilium() && strings.Contains(class, "cilium")
}

// end returns a party with its entities, as the engine on the node of another party sees it.
func (p party) end(other party) netpol.End {
	const unknown = netpol.Unknown
	end, e := p.End, netpol.Entities{Cluster: netpol.Yes}
	api := max(p.Entities.APIServer, netpol.Is(p.api))
	switch {
	case p.anybody:
		e = netpol.Entities{World: unknown, Cluster: unknown, Host: unknown, RemoteNode: unknown, Node: unknown,
			APIServer: unknown, Ingress: unknown}
	case p.Entities.Ingress == netpol.Yes:
		e.Ingress = netpol.Yes
	case p.Pod != nil:
		e.Ingress = min(unknown, netpol.Is(p.Pod.Namespace == ""))
	case p.isNode() && p.Addrs.IsSingleIP() && other.node != "":
		e.Node, e.Host, e.RemoteNode = netpol.Yes, netpol.Is(p.node == other.node), netpol.Is(p.node != other.node)
		e.APIServer = max(api, unknown) // a node of the control plane is that too
	case p.isNode():
		e.Node, e.Host, e.RemoteNode, e.APIServer = netpol.Yes, unknown, unknown, max(api, unknown)
	case api == netpol.Yes: // it may run on a node, or outside
		e.World, e.Node, e.Host, e.RemoteNode, e.APIServer = unknown, unknown, unknown, unknown, netpol.Yes
	default:
		e = netpol.Entities{World: netpol.Yes}
	}
	end.Entities = e
	return end
}

// MayAllow returns a policy with a rule that is not evaluated, and that may allow connections in a namespace.
// For policies that the account may not list, it returns their kind.
func (f *Facts) MayAllow(namespace string) (string, bool) {
	if kinds := f.world.Vendors.UnreadPolicies; len(kinds) > 0 && !f.world.Instance {
		return "a " + kinds[len(kinds)-1], true
	}
	for _, p := range slices.Concat(f.world.Vendors.Policies[namespace], f.world.Vendors.Policies[""]) {
		if !f.world.Instance && slices.ContainsFunc(p.Unread, func(r model.UnreadRule) bool { return !r.Denies }) {
			return p.Ref().String(), true
		}
	}
	return "", false
}

// NoEffect words that `minato up` does not enforce a policy of another API.
func NoEffect(p model.NetworkPolicy) model.Finding {
	return model.SettingIgnored.Findingf("%s has no effect: minato enforces only Kubernetes' own NetworkPolicies", p.Ref())
}

// noteVendors says which policies of other APIs were left out for the ends of a connection.
func (p *policyCheck) noteVendors(reached bool) {
	if kinds := p.Vendors.UnreadPolicies; !p.Instance && p.Enforced && len(kinds) > 0 && (reached || p.blocked) {
		p.r.NotChecked.Add(model.UncheckedPolicy.Findingf("other policy APIs, which can allow or block the connection: %s",
			strings.Join(kinds, ", ")))
		p.r.Unsure(model.UncheckedPolicy.Findingf("this account may not list %s, which can allow or block the connection",
			kinds[0]).Fixf("use an account that may, or try --probe"))
	}
	for _, namespace := range []string{p.r.From.Namespace, explain.ObjectName(p.r.Service).Namespace, ""} {
		if all := p.Vendors.Policies[namespace]; p.Instance && len(all) > 0 {
			p.r.Notef("%s", NoEffect(all[0]))
			return
		}
	}
}
