package policy

import (
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// withThirdPartyPolicies adds the policies of third-party APIs to the NetworkPolicies of a namespace. With Cilium it
// also restricts ipBlocks to external addresses, because Cilium does not apply them to pods and nodes.
func (f *Evaluator) withVendors(own []model.NetworkPolicy, namespace string) []model.NetworkPolicy {
	if f.world.IsInstance {
		return own
	}

	outsideOnly := func(written []model.PolicyRule) []model.PolicyRule {
		rules := slices.Clone(written)
		for i := range rules {
			rules[i].Peers = slices.Clone(rules[i].Peers)
			for j, peer := range rules[i].Peers {
				if peer.CIDR.IsValid() {
					rules[i].Peers[j].Entity = model.EntityWorld
				}
			}
		}
		return rules
	}

	if f.cilium() {
		for i, p := range own {
			own[i].IngressRules = outsideOnly(p.IngressRules)
			own[i].EgressRules = outsideOnly(p.EgressRules)
		}
	}
	return slices.Concat(own, f.world.ThirdParty.Policies[namespace], f.world.ThirdParty.Policies[""])
}

// usesCilium reports whether Cilium is known to enforce the policies. Cilium preserves a client's identity across SNAT.
func (f *Evaluator) cilium() bool { return f.world.ThirdParty.HasCilium && !f.world.IsInstance }

// namespaceSelectorHint says how a rule selects pods in other namespaces, for use in advice.
func (f *Evaluator) forNamespaces() string {
	if f.cilium() {
		return "a namespaceSelector (in Cilium's policies, the label io.kubernetes.pod.namespace)"
	}
	return "a namespaceSelector"
}

// isProxiedByCilium reports whether Cilium's own Envoy proxy forwards the request.
func (f *Evaluator) ofCilium(r *explain.Result) bool {
	class := ""
	if i := f.world.Snapshot.Ingress(r.HTTP.Ingress); i != nil {
		class = i.Class + f.world.IngressClasses[i.Class].Controller
	} else if r.Gateway != nil {
		class = r.Gateway.Class + r.Gateway.Controller
	}
	return f.cilium() && strings.Contains(class, "cilium")
}

// endpointSeenFrom returns p's endpoint with its Cilium entities, as the engine on the node of other sees them.
func (p party) end(other party) netpol.Endpoint {
	const unknown = netpol.Unknown
	end := p.Endpoint
	e := netpol.Entities{Cluster: netpol.Yes}
	api := max(p.Entities.APIServer, netpol.FromBool(p.api))

	switch {
	case p.anybody:
		e = netpol.Entities{
			World:      unknown,
			Cluster:    unknown,
			Host:       unknown,
			RemoteNode: unknown,
			Node:       unknown,
			APIServer:  unknown,
			Ingress:    unknown,
		}
	case p.Entities.Ingress == netpol.Yes:
		e.Ingress = netpol.Yes
	case p.Pod != nil:
		e.Ingress = min(unknown, netpol.FromBool(p.Pod.Namespace == ""))
	case p.isNode() && p.Addrs.IsSingleIP() && other.node != "":
		e.Node = netpol.Yes
		e.Host = netpol.FromBool(p.node == other.node)
		e.RemoteNode = netpol.FromBool(p.node != other.node)
		e.APIServer = max(api, unknown) // a control plane node also counts as kube-apiserver
	case p.isNode():
		e.Node = netpol.Yes
		e.Host = unknown
		e.RemoteNode = unknown
		e.APIServer = max(api, unknown)
	case api == netpol.Yes: // the API server may run on a node or outside the cluster
		e.World = unknown
		e.Node = unknown
		e.Host = unknown
		e.RemoteNode = unknown
		e.APIServer = netpol.Yes
	default:
		e = netpol.Entities{World: netpol.Yes}
	}

	end.Entities = e
	return end
}

// FindUnevaluatedPolicy returns the name of a third-party policy that may allow connections in a namespace through a
// rule that minato does not evaluate. If a kind of policy could not be listed, it names that kind.
func (f *Evaluator) FindUnevaluatedPolicy(namespace string) (string, bool) {
	if kinds := f.world.ThirdParty.UnreadPolicies; len(kinds) > 0 && !f.world.IsInstance {
		return "a " + kinds[len(kinds)-1], true
	}

	mayAllow := func(r model.UnsupportedRule) bool { return !r.Denies }
	for _, p := range slices.Concat(f.world.ThirdParty.Policies[namespace], f.world.ThirdParty.Policies[""]) {
		if !f.world.IsInstance && slices.ContainsFunc(p.UnsupportedRules, mayAllow) {
			return p.Ref().String(), true
		}
	}
	return "", false
}

// NotEnforcedFinding returns the finding for a third-party policy, which `minato up` does not enforce.
func NotEnforcedFinding(p model.NetworkPolicy) model.Finding {
	return model.SettingIgnored.Findingf("%s has no effect: minato enforces only Kubernetes' own NetworkPolicies", p.Ref())
}

// noteThirdPartyPolicies reports the third-party policies that could not be listed, or that `minato up` ignores.
func (p *policyCheck) noteVendors(reached bool) {
	kinds := p.ThirdParty.UnreadPolicies
	if !p.IsInstance && p.PoliciesEnforced && len(kinds) > 0 && (reached || p.blocked) {
		p.r.NotChecked.Add(model.UncheckedPolicy.Findingf("other policy APIs, which can allow or block the connection: %s",
			strings.Join(kinds, ", ")))
		p.r.RecordUnknown(model.UncheckedPolicy.Findingf(
			"this account may not list %s, which can allow or block the connection",
			kinds[0]).Fixf("use an account that may, or try --probe"))
	}

	for _, namespace := range []string{p.r.From.Namespace, explain.ParseObjectName(p.r.Service).Namespace, ""} {
		if all := p.ThirdParty.Policies[namespace]; p.IsInstance && len(all) > 0 {
			p.r.Notef("%s", NotEnforcedFinding(all[0]))
			return
		}
	}
}
