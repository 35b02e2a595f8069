package policy

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// Misconfiguration is an Outage caused by one field of a NetworkPolicy. If Code is empty, it only describes something
// that could not be checked.
type Misconfiguration struct {
	Outage
	Policy model.ObjectRef
	Field  string
}

// Misconfigurations returns the likely mistakes in the policies of a namespace: wrong namespace labels, typos in
// selectors, and egress rules that block DNS.
func (e *Evaluator) Misconfigurations(namespace string) (mistakes []Misconfiguration) {
	for _, p := range e.policiesIn(namespace) {
		if p.Namespace != namespace {
			continue
		}
		for _, d := range netpol.Directions() {
			mistakes = append(mistakes, e.findWrongNamespaceLabels(p, d)...)
		}
		for _, m := range e.findMisspelledSelectors(p) {
			if !slices.Contains(mistakes, m) { // a Cilium policy repeats its selector for each direction
				mistakes = append(mistakes, m)
			}
		}
	}

	for _, m := range e.findBlockedDNS(namespace) {
		if !slices.ContainsFunc(mistakes, func(o Misconfiguration) bool { return o.Policy == m.Policy && o.Code == m.Code }) {
			mistakes = append(mistakes, m)
		}
	}
	return mistakes
}

// findWrongNamespaceLabels finds namespaceSelectors such as "name: web", which assume that namespace web has its name
// in a label that it does not have.
func (e *Evaluator) findWrongNamespaceLabels(p model.NetworkPolicy, d netpol.Direction) (mistakes []Misconfiguration) {
	rules, _ := d.Rules(p)
	for _, misnamed := range netpol.MisnamedLabels(p, d) {
		intended := e.unknownPodPeer("", misnamed.Namespace, "")
		labels := intended.Pod.NamespaceLabels
		selectsNamespace := func(peer model.PolicyPeer) bool { // Helm charts often add a second, correct peer
			return peer.Namespaces != nil && len(*peer.Namespaces) > 0 && peer.Namespaces.Matches(labels.Known)
		}

		m := Misconfiguration{
			Policy: p.Ref(),
			Field:  fmt.Sprintf("spec.%s[%d].%s[%d].namespaceSelector", d, misnamed.Rule, d.PeerField(), misnamed.Peer),
		}

		// The selector is fine if the namespace has the label, if another peer of the rule matches the namespace, or if a
		// different namespace has the label.
		switch {
		case labels.Known[misnamed.Label] == misnamed.Namespace,
			slices.ContainsFunc(rules[misnamed.Rule].Peers, selectsNamespace):
			continue
		case labels.Complete && e.anyNamespaceHasLabel(misnamed):
			continue
		case labels.Complete:
			m.Finding = missingLabelFinding(misnamed)
		default:
			m.Text = fmt.Sprintf("whether a namespace has the label %s=%s, which a NetworkPolicy asks for: Kubernetes "+
				"sets only %s", misnamed.Label, misnamed.Namespace, netpol.NamespaceNameLabel)
		}
		mistakes = append(mistakes, m)
	}
	return mistakes
}

func (e *Evaluator) anyNamespaceHasLabel(misnamed netpol.MisnamedLabel) bool {
	for name := range e.cluster.Snapshot.Namespaces() {
		if e.namespaceLabels(name).Known[misnamed.Label] == misnamed.Namespace {
			return true
		}
	}
	return false
}

func missingLabelFinding(misnamed netpol.MisnamedLabel) model.Finding {
	return model.Finding{
		Code: model.NamespaceLabelMissing,
		Text: fmt.Sprintf("a rule asks for the label %s=%s, which namespace %[2]s lacks", misnamed.Label, misnamed.Namespace),
		Fix:  fmt.Sprintf("write %s in place of %s in its namespaceSelector", netpol.NamespaceNameLabel, misnamed.Label),
	}
}

// diagnoseNamespaceLabel returns a finding if a missing namespace label is the only reason why a connection is denied.
func (ev evaluation) diagnoseNamespaceLabel(protocol model.Protocol) (finding model.Finding) {
	c := ev.connection(protocol)
	_, peer := ev.remotePeer(&c)
	for _, pod := range append([]*netpol.Pod{peer.Pod}, peer.Aliases...) {
		for _, p := range ev.Policies {
			for _, misnamed := range netpol.MisnamedLabels(p, ev.direction) {
				if pod == nil || pod.Namespace != misnamed.Namespace {
					continue
				}

				// Test whether the connection would be allowed if the namespace had the label. Setting peer.Pod changes c.
				labelled := *pod
				labelled.NamespaceLabels.Known = maps.Clone(pod.NamespaceLabels.Known)
				labelled.NamespaceLabels.Known[misnamed.Label] = misnamed.Namespace
				peer.Pod = &labelled
				if netpol.Decide(ev.candidates, ev.direction, c).Allowed != netpol.No {
					return missingLabelFinding(misnamed)
				}
			}
		}
	}
	return finding
}

// diagnoseWrongLabelKey returns a finding if a connection is denied only because a rule uses the wrong label key, for
// example app=web where the pod has name=web.
func (ev evaluation) diagnoseWrongLabelKey(protocol model.Protocol) (finding model.Finding) {
	c := ev.connection(protocol)
	remote, peer := ev.remotePeer(&c)
	if peer.Pod == nil {
		return finding
	}

	pod := *peer.Pod
	labels := peer.Pod.Labels.Known
	keys := slices.Sorted(maps.Keys(labels))
	for _, r := range netpol.PodRequirements(ev.Policies, ev.direction) {
		// Find a label of the pod with a value that the rule wants. "true" is too common to mean anything.
		i := slices.IndexFunc(keys, func(key string) bool {
			return labels[key] != "true" && slices.Contains(r.Values, labels[key])
		})
		if i < 0 || r.Not || labels[r.Key] != "" {
			continue
		}

		// Test whether the connection would be allowed if the pod had the rule's label. Setting peer.Pod changes c.
		pod.Labels.Known = maps.Clone(labels)
		peer.Pod = &pod
		pod.Labels.Known[r.Key] = labels[keys[i]]
		if netpol.Decide(ev.candidates, ev.direction, c).Allowed == netpol.Yes {
			return model.Finding{
				Code: model.PolicyMismatch,
				Text: fmt.Sprintf("a rule asks for the label %s=%s, but %s has %s=%[2]s",
					r.Key, labels[keys[i]], remote.name, keys[i]),
			}
		}
	}
	return finding
}

// findBlockedDNS returns a Misconfiguration for each workload that seems to need DNS, but whose egress policies block
// the cluster's DNS.
func (e *Evaluator) findBlockedDNS(namespace string) (mistakes []Misconfiguration) {
	if !slices.ContainsFunc(e.policiesIn(namespace), policyNeedsDNS) {
		return nil
	}

	servers := e.dnsServerViews()
	for _, pod := range e.workloadsIn(namespace) {
		eval := evaluation{direction: netpol.Egress, candidates: e.candidatePolicies(e.podPeer(&pod).Pod)}
		// mayReach also stores its decision in eval, which the checks below read.
		mayReach := func(server engineView) bool {
			eval.engineView = server
			eval.from = e.withAddress(e.podPeer(&pod), server.to.AddrRange.Addr().Is6())
			eval.Decision = netpol.Decide(eval.candidates, netpol.Egress, eval.connection(model.UDP))
			// If DNS is blocked only by a missing namespace label, findWrongNamespaceLabels reports that.
			return eval.Allowed != netpol.No || eval.diagnoseNamespaceLabel(model.UDP).Text != ""
		}

		if pod.DNSPolicy == "None" || pod.DNSPolicy == "Default" || slices.ContainsFunc(servers, mayReach) {
			continue
		}
		if e.cluster.PolicyEngine == nil && slices.ContainsFunc(eval.Policies, allowsAlternativeDNS) {
			continue
		}

		if i := slices.IndexFunc(eval.Policies, policyNeedsDNS); i >= 0 {
			o := newOutage(model.PolicyBlocksDNS, outageLikely,
				fmt.Sprintf("%s may not reach the cluster's DNS at %d/udp, so no name resolves", pod.Workload(), eval.port),
				"add this egress rule: "+e.dnsRuleYAML(eval.Policies[i], eval.port))
			o.Cause = pod.Workload()
			mistakes = append(mistakes, Misconfiguration{Outage: o, Policy: eval.Policies[i].Ref(), Field: "spec.egress"})
		}
	}
	return mistakes
}

// dnsRuleYAML returns an egress rule that allows DNS, in the syntax of p's kind: Kubernetes or Cilium.
func (e *Evaluator) dnsRuleYAML(p model.NetworkPolicy, port uint16) string {
	if p.Kind != "" {
		return fmt.Sprintf("{toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: %s, %s: %s}}], toPorts: [{ports: "+
			"[{port: \"%d\", protocol: ANY}], rules: {dns: [{matchPattern: \"*\"}]}}]}", e.cluster.DNSService.Namespace,
			model.DNSLabel, model.DNSLabelValue, port)
	}
	return fmt.Sprintf("{to: [{namespaceSelector: {matchLabels: {%s: %s}}, podSelector: {matchLabels: {%s: %s}}}], "+
		"ports: [{port: %d, protocol: UDP}, {port: %[5]d, protocol: TCP}]}", netpol.NamespaceNameLabel,
		e.cluster.DNSService.Namespace,
		model.DNSLabel, model.DNSLabelValue, port)
}

// dnsServerViews returns a view for each server of the cluster's DNS, with only the destination set.
func (e *Evaluator) dnsServerViews() (servers []engineView) {
	svc := e.cluster.Snapshot.Service(e.cluster.DNSService)
	switch {
	case svc == nil || len(svc.ClusterIPs) == 0 || e.cluster.FromManifests:
	case e.cluster.PolicyEngine != nil:
		return []engineView{{to: e.builtinDNS(svc.ClusterIPs[0]), port: 53}}
	default:
		e.preferPodsOf(svc)
		for b := range svc.AllBackends() {
			if b.Protocol == model.UDP {
				servers = append(servers, engineView{
					to:   e.backendPeer(explain.Backend{Addr: b.Addr, Pod: b.Pod, Node: b.NodeName}),
					port: b.Addr.Port(),
				})
			}
		}
	}

	if len(servers) == 0 {
		return []engineView{{to: e.assumedDNSPeer(), port: 53}}
	}
	return servers
}

// policyNeedsDNS reports whether a policy allows egress to destinations that clients usually reach by name. It is false
// if the policy allows no egress, or only egress to specific addresses or to the API server's port.
func policyNeedsDNS(p model.NetworkPolicy) bool {
	return p.Egress && slices.ContainsFunc(p.EgressRules, ruleNeedsDNS)
}

func ruleNeedsDNS(rule model.PolicyRule) bool {
	isOtherPort := func(p model.PolicyPort) bool { return p.First != 6443 && p.First != 443 }
	if ruleHasPort(rule, 6443) && !slices.ContainsFunc(rule.Ports, isOtherPort) {
		return false // the rule is only for the API server, which pods reach by IP
	}
	return len(rule.Peers) == 0 || ruleHasPort(rule, 53) || slices.ContainsFunc(rule.Peers, isReachedByName)
}

// isReachedByName reports whether clients probably need DNS to find a peer. They do not for an ipBlock of /8 or
// narrower, or for a specific Cilium entity such as kube-apiserver.
func isReachedByName(peer model.PolicyPeer) bool {
	switch peer.Entity {
	case "", model.EntityWorld, model.EntityAll, model.EntityCluster:
		return peer.CIDR.Bits() < 8 // Bits is -1 if the peer is not an ipBlock
	}
	return false
}

// allowsAlternativeDNS reports whether a policy has an egress rule for NodeLocal DNSCache or for OpenShift's DNS.
func allowsAlternativeDNS(p model.NetworkPolicy) bool {
	for _, rule := range p.EgressRules {
		if ruleHasPort(rule, 5353) || slices.ContainsFunc(rule.Peers, isOpenShiftDNS) {
			return true
		}
		if ruleHasPort(rule, 53) && slices.ContainsFunc(rule.Peers, isNodeLocalDNS) {
			return true
		}
	}
	return false
}

func isNodeLocalDNS(peer model.PolicyPeer) bool {
	if netip.MustParsePrefix("169.254.0.0/16").Contains(peer.CIDR.Addr()) {
		return true
	}
	return len(peer.Pods) > 0 && peer.Pods.Matches(map[string]string{model.DNSLabel: "node-local-dns"})
}

func isOpenShiftDNS(peer model.PolicyPeer) bool {
	if peer.Namespaces == nil || len(*peer.Namespaces) != 1 {
		return false
	}
	return slices.Contains((*peer.Namespaces)[0].Values, "openshift-dns")
}

func ruleHasPort(r model.PolicyRule, port uint16) bool {
	return slices.ContainsFunc(r.Ports, func(p model.PolicyPort) bool { return p.First == port })
}
