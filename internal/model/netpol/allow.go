package netpol

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// NamespaceNameLabel is the label that Kubernetes sets on every namespace to the namespace's name.
const NamespaceNameLabel = "kubernetes.io/metadata.name"

// PolicyBuilder collects denied connections, and generates the narrowest policies that allow them. The zero value is
// ready to use.
type PolicyBuilder struct {
	grants map[string]grant // keyed by content, to remove duplicates
}

// grant is one rule of a generated policy. It allows one port between two sets of pods, or between pods and an address
// range.
type grant struct {
	grantScope
	policyPods, peerPods yamlSelector // the policy's podSelector, and the podSelector in its rule
	rule                 model.PolicyRule
}

// grantScope holds all parts of a grant except its pod selectors. Only grants with the same scope can make each other
// redundant.
type grantScope struct {
	direction           Direction
	namespace, portYAML string
	peerLocationYAML    string // the peer's ipBlock or namespaceSelector; empty for pods in the same namespace
	peersArePods        bool
}

// Add records a rule that allows a connection which was denied in direction d. It normally returns -1.
//
// others holds the labels of pods in the client's namespace that must not gain access. If no selector can tell one of
// these pods from the client, Add adds nothing and returns that pod's index.
func (b *PolicyBuilder) Add(d Direction, c Connection, denied Decision, others ...Labels) (indistinguishable int) {
	subject, peer := d.Endpoints(c)

	// Find a policy that already isolates the pod. The new policy may select only pods that this one selects. Any other
	// pod would become isolated, and lose its other connections.
	i := slices.IndexFunc(denied.Policies, func(p model.NetworkPolicy) bool { return subject.SelectedBy(p) == Yes })
	if denied.Allowed != No || i < 0 {
		return -1
	}
	isolating := denied.Policies[i]

	exclusions, indistinguishable := excludeOtherPods(c.From.Pod, others)
	if indistinguishable >= 0 {
		return indistinguishable
	}

	// The exclusions apply to the client. An egress policy selects the client in its podSelector, and an ingress policy in
	// its rule.
	var subjectExclusions, peerExclusions model.Selector
	if d == Egress {
		subjectExclusions = exclusions
	} else {
		peerExclusions = exclusions
	}

	g := grant{
		grantScope: grantScope{
			direction: d,
			namespace: cmp.Or(isolating.Namespace, subject.Pod.Namespace),
			portYAML:  fmt.Sprintf("{port: %d, protocol: %s}", c.Port, strings.ToUpper(c.Protocol.String())),
		},
		policyPods: newYAMLSelector(subject.Pod.Labels, slices.Concat(isolating.Pods, subjectExclusions)),
		rule: model.PolicyRule{
			Ports: []model.PolicyPort{{Protocol: c.Protocol, First: c.Port, Last: c.Port}},
		},
	}
	g.setPeer(peer, peerExclusions)

	if b.grants == nil {
		b.grants = map[string]grant{}
	}
	key := fmt.Sprint(g.grantScope, g.policyPods, g.peerPods)
	b.grants[key] = g
	return -1
}

// excludeOtherPods returns the requirements to add to the client's selector so that it matches none of the pods in
// others. If a pod cannot be told from the client, it returns that pod's index, and otherwise -1.
func excludeOtherPods(client *Pod, others []Labels) (exclusions model.Selector, indistinguishable int) {
	isClientLabel := func(key string) bool {
		_, ok := client.Labels.Known[key]
		return ok
	}

	for i, other := range others {
		clientSelector := newYAMLSelector(client.Labels, exclusions).Selector
		if other.matchSelector(clientSelector) == No {
			continue // the selector already excludes this pod
		}

		// Exclude the pod by a label that the client does not have.
		keys := slices.Sorted(maps.Keys(other.stableLabels()))
		keys = slices.DeleteFunc(keys, isClientLabel)
		if len(keys) == 0 {
			return nil, i
		}
		exclusions = append(exclusions, model.Requirement{Key: keys[0], Not: true}) // the label must not exist
	}
	return exclusions, -1
}

// setPeer sets the peer of the grant's rule. A pod is matched by its labels and the exclusions, and anything else by
// its address.
func (g *grant) setPeer(peer Endpoint, exclusions model.Selector) {
	if peer.Pod == nil {
		g.peerLocationYAML = fmt.Sprintf("ipBlock: {cidr: %q}", peer.AddrRange)
		if !peer.AddrRange.IsSingleIP() {
			g.peerLocationYAML += " # the address is not known: narrow this range"
		}
		g.rule.Peers = []model.PolicyPeer{{CIDR: peer.AddrRange}}
		return
	}

	g.peersArePods = true
	g.peerPods = newYAMLSelector(peer.Pod.Labels, exclusions)
	rulePeer := model.PolicyPeer{Pods: g.peerPods.Selector}

	// A pod in another namespace also needs a namespaceSelector.
	if namespace := peer.Pod.Namespace; namespace != g.namespace {
		rulePeer.Namespaces = &model.Selector{{Key: NamespaceNameLabel, Values: []string{namespace}}}
		g.peerLocationYAML = fmt.Sprintf("namespaceSelector: {matchLabels: {%s: %s}}",
			NamespaceNameLabel, quoteYAML(namespace))
	}
	g.rule.Peers = []model.PolicyPeer{rulePeer}
}

// Policies returns the generated policies as objects. They have the same effect as the text from PolicyBuilder.YAML.
func (b *PolicyBuilder) Policies() (policies []model.NetworkPolicy) {
	for _, g := range b.grants {
		rules := []model.PolicyRule{g.rule}
		policies = append(policies, model.NetworkPolicy{
			Namespace:    g.namespace,
			Name:         "allow-" + string(g.direction),
			Pods:         g.policyPods.Selector,
			Ingress:      g.direction == Ingress,
			Egress:       g.direction == Egress,
			IngressRules: rules,
			EgressRules:  rules,
		})
	}
	return policies
}

// isRedundant reports whether another grant allows everything that the grant with this key allows.
func (b *PolicyBuilder) isRedundant(key string) bool {
	g := b.grants[key]
	for otherKey, other := range b.grants {
		if otherKey == key || other.grantScope != g.grantScope {
			continue
		}
		if other.policyPods.covers(g.policyPods) && other.peerPods.covers(g.peerPods) {
			return true
		}
	}
	return false
}

// policyKey identifies a generated NetworkPolicy. Grants with the same key become rules of the same policy.
type policyKey struct {
	direction              Direction
	namespace, podSelector string
}

// YAML returns the policies as documents for `kubectl apply`. Each name contains a hash of the policy's spec, so that a
// policy never overwrites a different one.
func (b *PolicyBuilder) YAML() string {
	// Group the grants by policy, and within each policy collect the ports of each peer.
	rulesByPolicy := map[policyKey]map[string][]string{}
	for _, key := range slices.Sorted(maps.Keys(b.grants)) {
		if b.isRedundant(key) {
			continue
		}

		g := b.grants[key]
		peer := g.peerLocationYAML
		if g.peersArePods {
			// Add the podSelector to the same YAML list item. The indentation must match policyYAML.
			peer = strings.TrimSpace(peer + "\n      podSelector: " + g.peerPods.String())
		}

		policy := policyKey{direction: g.direction, namespace: g.namespace, podSelector: g.policyPods.String()}
		if rulesByPolicy[policy] == nil {
			rulesByPolicy[policy] = map[string][]string{}
		}
		rulesByPolicy[policy][peer] = append(rulesByPolicy[policy][peer], g.portYAML)
	}

	var documents []string
	for policy, portsByPeer := range rulesByPolicy {
		documents = append(documents, policyYAML(policy, portsByPeer))
	}
	slices.Sort(documents)
	return strings.Join(documents, "---\n")
}

// policyYAML formats one NetworkPolicy, with one rule for each peer.
func policyYAML(policy policyKey, portsByPeer map[string][]string) string {
	policyType := "Ingress"
	if policy.direction == Egress {
		policyType = "Egress"
	}

	spec := fmt.Sprintf("spec:\n  podSelector: %s\n  policyTypes: [%s]\n  %s:\n",
		policy.podSelector, policyType, policy.direction)
	for _, peer := range slices.Sorted(maps.Keys(portsByPeer)) {
		ports := strings.Join(portsByPeer[peer], ", ")
		spec += fmt.Sprintf("  - %s:\n    - %s\n    ports: [%s]\n", policy.direction.PeerField(), peer, ports)
	}

	hash := crc32.ChecksumIEEE([]byte(spec))
	return fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"+
		"metadata: {name: allow-%s-%08x, namespace: %s}\n%s", policy.direction, hash, quoteYAML(policy.namespace), spec)
}
