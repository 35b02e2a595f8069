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
func (f *Evaluator) Misconfigurations(namespace string) (all []Misconfiguration) {
	for _, p := range f.policies(namespace) {
		if p.Namespace != namespace {
			continue
		}
		for _, d := range netpol.Directions() {
			all = append(all, f.misnamed(p, d)...)
		}
		for _, m := range f.misspelled(p) {
			if !slices.Contains(all, m) { // a Cilium policy repeats its selector for each direction
				all = append(all, m)
			}
		}
	}

	for _, m := range f.withoutDNS(namespace) {
		if !slices.ContainsFunc(all, func(o Misconfiguration) bool { return o.Policy == m.Policy && o.Code == m.Code }) {
			all = append(all, m)
		}
	}
	return all
}

// findWrongNamespaceLabels finds namespaceSelectors that select a namespace by name, with a label that the namespace
// does not have.
func (f *Evaluator) misnamed(p model.NetworkPolicy, d netpol.Direction) (all []Misconfiguration) {
	rules, _ := d.Rules(p)
	for _, g := range netpol.MisnamedLabels(p, d) {
		meant := f.somePod("", g.Namespace, "")
		labels := meant.Pod.NamespaceLabels
		selectsIt := func(peer model.PolicyPeer) bool { // charts often list the correct selector as a second peer
			return peer.Namespaces != nil && len(*peer.Namespaces) > 0 && peer.Namespaces.Matches(labels.Known)
		}

		m := Misconfiguration{
			Policy: p.Ref(),
			Field:  fmt.Sprintf("spec.%s[%d].%s[%d].namespaceSelector", d, g.Rule, d.PeerField(), g.Peer),
		}

		switch {
		case labels.Known[g.Label] == g.Namespace || slices.ContainsFunc(rules[g.Rule].Peers, selectsIt):
			continue
		case labels.Complete && f.someNamespaceHas(g):
			continue
		case labels.Complete:
			m.Finding = lacksLabel(g)
		default:
			m.Text = fmt.Sprintf("whether a namespace has the label %s=%s, which a NetworkPolicy asks for: Kubernetes "+
				"sets only %s", g.Label, g.Namespace, netpol.NamespaceNameLabel)
		}
		all = append(all, m)
	}
	return all
}

func (f *Evaluator) someNamespaceHas(g netpol.MisnamedLabel) bool {
	for name := range f.world.Snapshot.Namespaces() {
		if f.labels(name).Known[g.Label] == g.Namespace {
			return true
		}
	}
	return false
}

func lacksLabel(g netpol.MisnamedLabel) model.Finding {
	return model.Finding{
		Code: model.NamespaceLabelMissing,
		Text: fmt.Sprintf("a rule asks for the label %s=%s, which namespace %[2]s lacks", g.Label, g.Namespace),
		Fix:  fmt.Sprintf("write %s in place of %s in its namespaceSelector", netpol.NamespaceNameLabel, g.Label),
	}
}

// diagnoseNamespaceLabel returns a finding if a missing namespace label is the only reason why a connection is denied.
func (j judgement) missingLabel(protocol model.Protocol) (d model.Finding) {
	c := j.connection(protocol)
	_, peer := j.peer(&c)
	for _, pod := range append([]*netpol.Pod{peer.Pod}, peer.Aliases...) {
		for _, p := range j.Policies {
			for _, g := range netpol.MisnamedLabels(p, j.direction) {
				if pod == nil || pod.Namespace != g.Namespace {
					continue
				}

				labelled := *pod
				labelled.NamespaceLabels.Known = maps.Clone(pod.NamespaceLabels.Known)
				labelled.NamespaceLabels.Known[g.Label] = g.Namespace
				peer.Pod = &labelled
				if netpol.Decide(j.policies, j.direction, c).Allowed != netpol.No {
					return lacksLabel(g)
				}
			}
		}
	}
	return d
}

// diagnoseWrongLabelKey returns a finding if a connection is denied only because a rule expects one of the peer's label
// values under a different key.
func (j judgement) wrongKey(protocol model.Protocol) (d model.Finding) {
	c := j.connection(protocol)
	who, peer := j.peer(&c)
	if peer.Pod == nil {
		return d
	}

	pod := *peer.Pod
	has := peer.Pod.Labels.Known
	keys := slices.Sorted(maps.Keys(has))
	for _, r := range netpol.PodRequirements(j.Policies, j.direction) {
		i := slices.IndexFunc(keys, func(key string) bool {
			return has[key] != "true" && slices.Contains(r.Values, has[key])
		})
		if i < 0 || r.Not || has[r.Key] != "" {
			continue
		}

		pod.Labels.Known = maps.Clone(has)
		peer.Pod = &pod
		pod.Labels.Known[r.Key] = has[keys[i]]
		if netpol.Decide(j.policies, j.direction, c).Allowed == netpol.Yes {
			return model.Finding{
				Code: model.PolicyMismatch,
				Text: fmt.Sprintf("a rule asks for the label %s=%s, but %s has %s=%[2]s", r.Key, has[keys[i]], who.name, keys[i]),
			}
		}
	}
	return d
}

// findBlockedDNS returns a Misconfiguration for each workload whose egress rules suggest that it resolves names, but
// that may not reach the cluster's DNS.
func (f *Evaluator) withoutDNS(namespace string) (all []Misconfiguration) {
	if !slices.ContainsFunc(f.policies(namespace), needsNames) {
		return nil
	}

	servers := f.dnsServers()
	for _, pod := range f.workloadsIn(namespace) {
		j := judgement{direction: netpol.Egress, policies: f.policiesOf(f.ofPod(&pod).Pod)}
		passes := func(server view) bool {
			j.view = server
			j.from = f.inFamily(f.ofPod(&pod), server.to.Addrs.Addr().Is6())
			j.Decision = netpol.Decide(j.policies, netpol.Egress, j.connection(model.UDP))
			return j.Allowed != netpol.No || j.missingLabel(model.UDP).Text != "" // a missing label is reported separately
		}

		if pod.DNSPolicy == "None" || pod.DNSPolicy == "Default" || slices.ContainsFunc(servers, passes) {
			continue
		}
		if f.world.PolicyEngine == nil && slices.ContainsFunc(j.Policies, hasOtherDNS) {
			continue
		}

		if i := slices.IndexFunc(j.Policies, needsNames); i >= 0 {
			o := outage(model.PolicyBlocksDNS, outageLikely,
				fmt.Sprintf("%s may not reach the cluster's DNS at %d/udp, so no name resolves", pod.Workload(), j.port),
				"add this egress rule: "+f.dnsRule(j.Policies[i], j.port))
			o.Cause = pod.Workload()
			all = append(all, Misconfiguration{Outage: o, Policy: j.Policies[i].Ref(), Field: "spec.egress"})
		}
	}
	return all
}

// dnsRuleYAML returns an egress rule that allows DNS, in the syntax of p's kind: Kubernetes or Cilium.
func (f *Evaluator) dnsRule(p model.NetworkPolicy, port uint16) string {
	if p.Kind != "" {
		return fmt.Sprintf("{toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: %s, %s: %s}}], toPorts: [{ports: "+
			"[{port: \"%d\", protocol: ANY}], rules: {dns: [{matchPattern: \"*\"}]}}]}", f.world.DNSService.Namespace,
			model.DNSLabel, model.DNSLabelValue, port)
	}
	return fmt.Sprintf("{to: [{namespaceSelector: {matchLabels: {%s: %s}}, podSelector: {matchLabels: {%s: %s}}}], "+
		"ports: [{port: %d, protocol: UDP}, {port: %[5]d, protocol: TCP}]}", netpol.NamespaceNameLabel,
		f.world.DNSService.Namespace,
		model.DNSLabel, model.DNSLabelValue, port)
}

// dnsServers returns a view for each server of the cluster's DNS. The caller fills in the client.
func (f *Evaluator) dnsServers() (all []view) {
	s := f.world.Snapshot.Service(f.world.DNSService)
	switch {
	case s == nil || len(s.ClusterIPs) == 0 || f.world.FromManifests:
	case f.world.PolicyEngine != nil:
		return []view{{to: f.ownDNS(s.ClusterIPs[0]), port: 53}}
	default:
		f.preload(s)
		for b := range s.AllBackends() {
			if b.Protocol == model.UDP {
				all = append(all, view{
					to:   f.server(explain.Backend{Addr: b.Addr, Pod: b.Pod, Node: b.NodeName}),
					port: b.Addr.Port(),
				})
			}
		}
	}

	if len(all) == 0 {
		return []view{{to: f.usualDNS(), port: 53}}
	}
	return all
}

// needsDNS reports whether a policy allows egress to destinations that clients usually reach by name. It is false if
// the policy allows no egress, or only egress to specific addresses or to the API server's port.
func needsNames(p model.NetworkPolicy) bool {
	return p.Egress && slices.ContainsFunc(p.EgressRules, ruleNeedsDNS)
}

func ruleNeedsDNS(rule model.PolicyRule) bool {
	isOtherPort := func(p model.PolicyPort) bool { return p.First != 6443 && p.First != 443 }
	if hasPort(rule, 6443) && !slices.ContainsFunc(rule.Ports, isOtherPort) {
		return false // only the API server
	}
	return len(rule.Peers) == 0 || hasPort(rule, 53) || slices.ContainsFunc(rule.Peers, isReachedByName)
}

// isReachedByName reports whether a peer is anything other than a narrow ipBlock or a specific Cilium entity.
func isReachedByName(peer model.PolicyPeer) bool {
	switch peer.Entity {
	case "", model.EntityWorld, model.EntityAll, model.EntityCluster:
		return peer.CIDR.Bits() < 8 // -1 if the peer has no CIDR
	}
	return false
}

// allowsOtherDNS reports whether a policy has an egress rule for NodeLocal DNSCache or for OpenShift's DNS.
func hasOtherDNS(p model.NetworkPolicy) bool {
	for _, rule := range p.EgressRules {
		if hasPort(rule, 5353) || slices.ContainsFunc(rule.Peers, isOpenShiftDNS) {
			return true
		}
		if hasPort(rule, 53) && slices.ContainsFunc(rule.Peers, isNodeLocalDNS) {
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

func hasPort(r model.PolicyRule, port uint16) bool {
	return slices.ContainsFunc(r.Ports, func(p model.PolicyPort) bool { return p.First == port })
}
