package netpol

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// NamespaceNameLabel is the label in which every namespace has its name.
const NamespaceNameLabel = "kubernetes.io/metadata.name"

// PolicyBuilder collects denied connections, and writes the smallest policies that allow them. The zero value is empty.
type PolicyBuilder struct {
	grants map[string]grant // each one once
}

// grant allows one port between two sets of pods, or between pods and a range of addresses. Its strings are YAML.
type grant struct {
	grantScope
	subjects, peers yamlSelector
	rule            model.PolicyRule
}

// grantScope is what two grants must share for one to cover the other.
type grantScope struct {
	direction       Direction
	namespace, port string
	peerLocation    string // the ipBlock or the namespaceSelector of the peer; empty for pods of the same namespace
	peersArePods    bool
}

// Add allows a connection that a decision has denied. The new policy selects only pods that are isolated already,
// because it would cut all other connections of a pod that is not.
//
// The policy does not hold for others, which are pods in the client's namespace. If no selector tells one of them from
// the client, Add returns its index, and adds nothing. Otherwise it returns -1.
func (a *PolicyBuilder) Add(d Direction, c Connection, denied Decision, others ...Labels) (twin int) {
	own, peer := d.Endpoints(c)
	i := slices.IndexFunc(denied.Policies, func(p model.NetworkPolicy) bool { return own.SelectedBy(p) == Yes })
	if denied.Allowed != No || i < 0 {
		return -1
	}

	isolating := denied.Policies[i]
	apart := map[Direction]model.Selector{}
	for i, other := range others {
		if other.matchSelector(newYAMLSelector(c.From.Pod.Labels, apart[d]).Selector) == No {
			continue
		}
		keys := slices.DeleteFunc(slices.Sorted(maps.Keys(other.stableLabels())), func(key string) bool {
			_, shared := c.From.Pod.Labels.Known[key]
			return shared
		})
		if len(keys) == 0 {
			return i
		}
		apart[d] = append(apart[d], model.Requirement{Key: keys[0], Not: true})
	}

	g := grant{
		subjects: newYAMLSelector(own.Pod.Labels, slices.Concat(isolating.Pods, apart[Egress])),
		grantScope: grantScope{
			direction: d,
			namespace: cmp.Or(isolating.Namespace, own.Pod.Namespace),
			port:      fmt.Sprintf("{port: %d, protocol: %s}", c.Port, strings.ToUpper(c.Protocol.String())),
		},
	}

	var p model.PolicyPeer
	switch {
	case peer.Pod == nil:
		p.CIDR, g.peerLocation = peer.Addrs, fmt.Sprintf("ipBlock: {cidr: %q}", peer.Addrs)
		if !peer.Addrs.IsSingleIP() {
			g.peerLocation += " # the address is not known: narrow this range"
		}
	case peer.Pod.Namespace != g.namespace:
		p.Namespaces = &model.Selector{{Key: NamespaceNameLabel, Values: []string{peer.Pod.Namespace}}}
		g.peerLocation = fmt.Sprintf("namespaceSelector: {matchLabels: {%s: %s}}", NamespaceNameLabel, quoteYAML(peer.Pod.Namespace))
	}

	if peer.Pod != nil {
		g.peersArePods, g.peers = true, newYAMLSelector(peer.Pod.Labels, apart[Ingress])
		p.Pods = g.peers.Selector
	}

	g.rule = model.PolicyRule{
		Peers: []model.PolicyPeer{p},
		Ports: []model.PolicyPort{{Protocol: c.Protocol, First: c.Port, Last: c.Port}},
	}
	if a.grants == nil {
		a.grants = map[string]grant{}
	}

	a.grants[fmt.Sprint(g.grantScope, g.subjects, g.peers)] = g
	return -1
}

// Policies returns policies with the same effect as those of YAML.
func (b *PolicyBuilder) Policies() (policies []model.NetworkPolicy) {
	for _, g := range b.grants {
		rules := []model.PolicyRule{g.rule}
		policies = append(policies, model.NetworkPolicy{
			Namespace:    g.namespace,
			Name:         "allow-" + string(g.direction),
			Pods:         g.subjects.Selector,
			Ingress:      g.direction == Ingress,
			Egress:       g.direction == Egress,
			IngressRules: rules,
			EgressRules:  rules,
		})
	}
	return policies
}

// isRedundant reports whether another grant allows all that the one with this key does.
func (a *PolicyBuilder) isRedundant(key string) bool {
	g := a.grants[key]
	for other, wider := range a.grants {
		if other != key && wider.grantScope == g.grantScope && wider.subjects.covers(g.subjects) && wider.peers.covers(g.peers) {
			return true
		}
	}
	return false
}

// YAML returns the policies as documents for `kubectl apply`. A name comes from the content, so that a policy never
// replaces a different one.
func (a *PolicyBuilder) YAML() string {
	type policy struct {
		direction       Direction
		namespace, pods string
	}

	ports := map[policy]map[string][]string{} // by peer
	for _, key := range slices.Sorted(maps.Keys(a.grants)) {
		if a.isRedundant(key) {
			continue
		}
		g := a.grants[key]
		p := policy{g.direction, g.namespace, g.subjects.String()}
		peer := g.peerLocation
		if g.peersArePods {
			peer = strings.TrimSpace(peer + "\n      podSelector: " + g.peers.String())
		}
		if ports[p] == nil {
			ports[p] = map[string][]string{}
		}
		ports[p][peer] = append(ports[p][peer], g.port)
	}

	var documents []string
	for p, peers := range ports {
		spec := fmt.Sprintf("spec:\n  podSelector: %s\n  policyTypes: [%s]\n  %s:\n", p.pods,
			map[Direction]string{Egress: "Egress", Ingress: "Ingress"}[p.direction], p.direction)
		for _, peer := range slices.Sorted(maps.Keys(peers)) {
			spec += fmt.Sprintf("  - %s:\n    - %s\n    ports: [%s]\n", p.direction.PeerField(), peer,
				strings.Join(peers[peer], ", "))
		}
		documents = append(documents, fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"+
			"metadata: {name: allow-%s-%08x, namespace: %s}\n%s", p.direction, crc32.ChecksumIEEE([]byte(spec)),
			quoteYAML(p.namespace), spec))
	}

	slices.Sort(documents)
	return strings.Join(documents, "---\n")
}

// yamlSelector has the items of matchLabels and matchExpressions, as YAML.
type yamlSelector struct {
	model.Selector
	labels, expressions []string
}

func (l Labels) stableLabels() map[string]string {
	all := maps.Clone(l.Known)
	maps.DeleteFunc(all, isVolatileLabel)
	return all
}

// HasStableLabel reports whether one of the labels is the same for all pods and releases of a workload.
func (l Labels) HasStableLabel() bool { return len(l.stableLabels()) > 0 }

// MaySelect reports whether a policy that is written for these labels may also select a pod with others.
func (l Labels) MaySelect(others map[string]string) bool {
	return newYAMLSelector(l, nil).Matches(others)
}

// newYAMLSelector selects the pods that have the lasting labels of a pod, and that also match another selector.
func newYAMLSelector(l Labels, also model.Selector) (s yamlSelector) {
	lasting := l.stableLabels()
	s.Selector = slices.Clone(also)
	for _, key := range slices.Sorted(maps.Keys(lasting)) {
		s.labels = append(s.labels, quoteYAML(key)+": "+quoteYAML(lasting[key]))
		s.Selector = append(s.Selector, model.Requirement{Key: key, Values: []string{lasting[key]}})
	}

	for _, r := range also {
		if (Labels{Known: lasting}).matchSelector(model.Selector{r}) != Yes {
			s.expressions = append(s.expressions, requirementYAML(r))
		}
	}

	slices.Sort(s.expressions) // two selectors that cover each other must be equal
	s.expressions = slices.Compact(s.expressions)
	return s
}

// covers reports whether another selector has all requirements of s.
func (s yamlSelector) covers(other yamlSelector) bool {
	return !slices.ContainsFunc(s.labels, func(l string) bool { return !slices.Contains(other.labels, l) }) &&
		!slices.ContainsFunc(s.expressions, func(e string) bool { return !slices.Contains(other.expressions, e) })
}

func (s yamlSelector) String() string {
	var fields []string
	if len(s.labels) > 0 {
		fields = append(fields, "matchLabels: {"+strings.Join(s.labels, ", ")+"}")
	}
	if len(s.expressions) > 0 {
		fields = append(fields, "matchExpressions: ["+strings.Join(s.expressions, ", ")+"]")
	}
	return "{" + strings.Join(fields, ", ") + "}"
}

func requirementYAML(r model.Requirement) string {
	exists, in := "Exists", "In"
	if r.Not {
		exists, in = "DoesNotExist", "NotIn"
	}
	if len(r.Values) == 0 {
		return fmt.Sprintf("{key: %s, operator: %s}", quoteYAML(r.Key), exists)
	}
	values := make([]string, len(r.Values))
	for i, v := range r.Values {
		values[i] = quoteYAML(v)
	}
	return fmt.Sprintf("{key: %s, operator: %s, values: [%s]}", quoteYAML(r.Key), in, strings.Join(values, ", "))
}

// cronJobNameSuffix matches the name that a CronJob gives to a Job. It ends with the minute of the run.
var cronJobNameSuffix = regexp.MustCompile(`-\d{8}$`)

// isVolatileLabel reports whether a label differs between the pods of a workload, or between its releases or runs.
func isVolatileLabel(label, value string) bool {
	if label == "job-name" || label == "batch.kubernetes.io/job-name" {
		return cronJobNameSuffix.MatchString(value)
	}
	return slices.Contains([]string{
		"pod-template-hash", "pod-template-generation", "controller-revision-hash", "rollouts-pod-template-hash",
		"statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index", "controller-uid",
		"batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-completion-index",
		"app.kubernetes.io/version", "helm.sh/chart", "chart",
	}, label)
}

// quoteYAML writes a string so that YAML does not take it for a number or a truth value.
func quoteYAML(s string) string {
	const letters = "abcdefghijklmnopqrstuvwxyz"
	lower := strings.ToLower(s)
	if strings.IndexAny(lower, letters) != 0 || strings.Trim(lower, letters+"0123456789-_./") != "" ||
		slices.Contains([]string{"y", "n", "yes", "no", "on", "off", "true", "false", "null"}, lower) {
		return strconv.Quote(s)
	}
	return s
}
