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
func (e *Evaluator) withThirdPartyPolicies(policies []model.NetworkPolicy, namespace string) []model.NetworkPolicy {
	if e.cluster.IsInstance {
		return policies
	}

	outsideOnly := func(original []model.PolicyRule) []model.PolicyRule {
		rules := slices.Clone(original)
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

	if e.usesCilium() {
		for i, p := range policies {
			policies[i].IngressRules = outsideOnly(p.IngressRules)
			policies[i].EgressRules = outsideOnly(p.EgressRules)
		}
	}
	return slices.Concat(policies, e.cluster.ThirdParty.Policies[namespace], e.cluster.ThirdParty.Policies[""])
}

// usesCilium reports whether Cilium is known to enforce the policies. Cilium preserves a pod's identity across SNAT.
func (e *Evaluator) usesCilium() bool { return e.cluster.ThirdParty.HasCilium && !e.cluster.IsInstance }

// namespaceSelectorHint says how a rule selects pods in other namespaces, for use in advice.
func (e *Evaluator) namespaceSelectorHint() string {
	if e.usesCilium() {
		return "a namespaceSelector (in Cilium's policies, the label io.kubernetes.pod.namespace)"
	}
	return "a namespaceSelector"
}

// isProxiedByCilium reports whether Cilium's own Envoy proxy forwards the request.
func (e *Evaluator) isProxiedByCilium(r *explain.Result) bool {
	class := ""
	if i := e.cluster.Snapshot.Ingress(r.HTTP.Ingress); i != nil {
		class = i.Class + e.cluster.IngressClasses[i.Class].Controller
	} else if r.Gateway != nil {
		class = r.Gateway.Class + r.Gateway.Controller
	}
	return e.usesCilium() && strings.Contains(class, "cilium")
}

// endpointSeenFrom returns p's endpoint along with the Cilium entities that p belongs to, such as world or host.
// Whether p is "host" or "remote-node" depends on the node of the other peer. min and max below rely on the order No <
// Unknown < Yes.
func (p flowPeer) endpointSeenFrom(other flowPeer) netpol.Endpoint {
	const unknown = netpol.Unknown
	endpoint := p.Endpoint
	entities := netpol.Entities{Cluster: netpol.Yes}
	isAPIServer := max(p.Entities.APIServer, netpol.FromBool(p.isAPIServer))

	switch {
	case p.isAnyClient:
		entities = netpol.Entities{
			World:      unknown,
			Cluster:    unknown,
			Host:       unknown,
			RemoteNode: unknown,
			Node:       unknown,
			APIServer:  unknown,
			Ingress:    unknown,
		}
	case p.Entities.Ingress == netpol.Yes:
		entities.Ingress = netpol.Yes
	case p.Pod != nil:
		// A pod without a known namespace stands for an unidentified proxy, which may be Cilium's ingress.
		entities.Ingress = min(unknown, netpol.FromBool(p.Pod.Namespace == ""))
	case p.isNode() && p.AddrRange.IsSingleIP() && other.node != "":
		entities.Node = netpol.Yes
		entities.Host = netpol.FromBool(p.node == other.node)
		entities.RemoteNode = netpol.FromBool(p.node != other.node)
		entities.APIServer = max(isAPIServer, unknown) // a control plane node also counts as kube-apiserver
	case p.isNode():
		entities.Node = netpol.Yes
		entities.Host = unknown
		entities.RemoteNode = unknown
		entities.APIServer = max(isAPIServer, unknown)
	case isAPIServer == netpol.Yes: // the API server may run on a node or outside the cluster
		entities.World = unknown
		entities.Node = unknown
		entities.Host = unknown
		entities.RemoteNode = unknown
		entities.APIServer = netpol.Yes
	default:
		entities = netpol.Entities{World: netpol.Yes}
	}

	endpoint.Entities = entities
	return endpoint
}

// FindUnevaluatedPolicy returns the name of a third-party policy that may allow connections in a namespace, by a rule
// that minato cannot evaluate. If some kind of policy could not be listed at all, it returns that kind instead.
func (e *Evaluator) FindUnevaluatedPolicy(namespace string) (string, bool) {
	if kinds := e.cluster.ThirdParty.UnreadPolicies; len(kinds) > 0 && !e.cluster.IsInstance {
		return "a " + kinds[len(kinds)-1], true
	}

	mayAllow := func(r model.UnsupportedRule) bool { return !r.Denies }
	for _, p := range slices.Concat(e.cluster.ThirdParty.Policies[namespace], e.cluster.ThirdParty.Policies[""]) {
		if !e.cluster.IsInstance && slices.ContainsFunc(p.UnsupportedRules, mayAllow) {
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
func (p *policyCheck) noteThirdPartyPolicies(reached bool) {
	kinds := p.ThirdParty.UnreadPolicies
	if !p.IsInstance && p.PoliciesEnforced && len(kinds) > 0 && (reached || p.earlierStepDenied) {
		p.result.NotChecked.Add(model.UncheckedPolicy.Findingf(
			"other policy APIs, which can allow or block the connection: %s", strings.Join(kinds, ", ")))
		p.result.RecordMissingFact(model.UncheckedPolicy.Findingf(
			"this account may not list %s, which can allow or block the connection",
			kinds[0]).Fixf("use an account that may, or try --probe"))
	}

	// `minato up` ignores third-party policies, so point one out. The namespace "" holds the cluster-wide ones.
	for _, namespace := range []string{p.result.From.Namespace, explain.ParseObjectName(p.result.Service).Namespace, ""} {
		if policies := p.ThirdParty.Policies[namespace]; p.IsInstance && len(policies) > 0 {
			p.result.Notef("%s", NotEnforcedFinding(policies[0]))
			return
		}
	}
}
