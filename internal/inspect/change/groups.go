package change

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// end is a pod at one end of a connection. Only a server has a port.
type end struct {
	policy.PodView
	port     uint16
	protocol model.Protocol
}

// group holds workloads, or Service ports, that the policies of neither cluster can tell apart.
type group struct {
	names         []string
	before, after []end // the pods of one member
	hasChanged    bool
}

// side holds the clients and servers of one cluster by name.
type side struct {
	evaluator        *policy.Evaluator
	clients, servers map[string][]end
	podsByNamespace  map[string][]model.Pod
	policyIDs        map[string]int // by the policy's name, as a cache of vocabulary.policyIDs
}

// groupEnds returns the groups of the clients and of the servers that both clusters have.
func groupEnds(before, after *Cluster) (clients, servers []*group) {
	old, now := newSide(before), newSide(after)
	words := vocabulary{labels: map[[2]string]bool{}, namespaces: map[string]bool{}, policyIDs: map[string]int{}}

	for _, s := range []*side{old, now} {
		for namespace := range s.podsByNamespace {
			for _, p := range s.evaluator.PoliciesIn(namespace) {
				words.learn(namespace, p)
				addAbsentClients(namespace, p, old, now)
			}
		}
	}

	newGroups := func(before, after map[string][]end, direction netpol.Direction) (groups []*group) {
		bySignature := map[[2]string]*group{}
		for _, name := range slices.Sorted(maps.Keys(after)) {
			if len(before[name]) == 0 {
				continue
			}

			key := [2]string{words.signature(old, before[name], direction), words.signature(now, after[name], direction)}
			if bySignature[key] == nil {
				bySignature[key] = &group{before: before[name], after: after[name], hasChanged: key[0] != key[1]}
				groups = append(groups, bySignature[key])
			}
			bySignature[key].names = append(bySignature[key].names, name)
		}
		return groups
	}
	return newGroups(old.clients, now.clients, netpol.Egress), newGroups(old.servers, now.servers, netpol.Ingress)
}

func newSide(cluster *Cluster) *side {
	w := cluster.World
	s := &side{
		evaluator:       policy.NewEvaluator(cause.New(w)),
		clients:         map[string][]end{},
		servers:         map[string][]end{},
		podsByNamespace: map[string][]model.Pod{},
		policyIDs:       map[string]int{},
	}

	// The first pod stands for all replicas of its workload.
	byPodName := map[string]end{}
	for namespace := range w.Snapshot.Namespaces() {
		s.podsByNamespace[namespace] = w.Pods.PodsInNamespace(namespace)
		for _, pod := range s.podsByNamespace[namespace] {
			name := pod.Workload().String()
			view := end{PodView: s.evaluator.ViewPod(&pod)}
			byPodName[namespace+"/"+pod.Name] = view
			if s.clients[name] == nil && cluster.Set.Has("Pod", namespace, pod.Name) {
				s.clients[name] = []end{view}
			}
		}
	}

	for service := range w.Snapshot.Services() {
		for _, port := range service.Ports {
			s.addServer(service, port, byPodName)
		}
	}
	return s
}

// addServer adds the pods behind a Service port. A stand-in for an operator's pods is also a client.
func (s *side) addServer(service *model.Service, port model.Port, byPodName map[string]end) {
	name := formatServicePort(service.Name, port)
	if view, targetPort, ok := s.evaluator.ViewStandIn(service, port); ok {
		s.servers[name] = []end{{view, targetPort, port.Protocol}}
		s.clients["the pods of Service "+service.Name.String()] = []end{{PodView: view}}
		return
	}

	for backend := range service.Backends(port.Name, port.Protocol) {
		pod, isPod := byPodName[backend.Pod]
		if isPod && len(s.servers[name]) < maxServerPods {
			s.servers[name] = append(s.servers[name], end{pod.PodView, backend.Addr.Port(), port.Protocol})
		}
	}
}

// maxServerPods limits the pods that stand for a Service port.
const maxServerPods = 8

// addAbsentClients adds a client for each peer that a policy admits by its labels, but that neither cluster has. Such
// pods, for example those of Prometheus, often come from a chart or from another repository.
func addAbsentClients(namespace string, p model.NetworkPolicy, sides ...*side) {
	for _, rule := range p.IngressRules {
		for _, peer := range rule.Peers {
			pod, ok := podOfPeer(namespace, peer)
			isPresent := func(s *side) bool {
				return slices.ContainsFunc(s.podsByNamespace[pod.Namespace], func(other model.Pod) bool {
					return peer.Pods.Matches(other.Labels)
				})
			}

			name := "pods in namespace " + pod.Namespace
			if len(peer.Pods) > 0 {
				name += " with " + peer.Pods.String()
			}
			if !ok || sides[0].clients[name] != nil || slices.ContainsFunc(sides, isPresent) {
				continue
			}
			for _, s := range sides {
				s.clients[name] = []end{{PodView: s.evaluator.ViewPod(&pod)}}
			}
		}
	}
}

// podOfPeer returns a pod that a peer selects. ok is false unless the peer names one namespace, and one value for each
// label.
func podOfPeer(namespace string, peer model.PolicyPeer) (pod model.Pod, ok bool) {
	pod = model.Pod{Namespace: namespace, Labels: map[string]string{}}
	isPlain := func(r model.Requirement) bool { return !r.Not && len(r.Values) == 1 && r.Key != model.UnknownLabel }

	if peer.Namespaces != nil {
		selector := *peer.Namespaces
		if len(selector) != 1 || !isPlain(selector[0]) || selector[0].Key != netpol.NamespaceNameLabel {
			return pod, false
		}
		pod.Namespace = selector[0].Values[0]
	}

	for _, r := range peer.Pods {
		if !isPlain(r) || r.Key == model.ServiceAccountLabel {
			return pod, false
		}
		pod.Labels[r.Key] = r.Values[0]
	}
	return pod, !peer.CIDR.IsValid() && peer.Entity == "" && peer.FQDN == ""
}

// vocabulary holds everything by which the rules of both clusters can tell pods apart.
type vocabulary struct {
	labels     map[[2]string]bool // key and value; the value is anyValue if a rule tests only the key
	namespaces map[string]bool    // those with a rule for the pods of the same namespace
	policyIDs  map[string]int     // by the policy's content
}

const anyValue = "*"

func (v vocabulary) learn(namespace string, p model.NetworkPolicy) {
	rules := slices.Concat(p.IngressRules, p.EgressRules)
	for _, rule := range p.UnsupportedRules {
		rules = append(rules, rule.PolicyRule)
	}

	for _, rule := range rules {
		for _, peer := range rule.Peers {
			requirements := peer.Pods
			if peer.Namespaces == nil {
				v.namespaces[namespace] = true
			} else {
				requirements = slices.Concat(requirements, *peer.Namespaces)
			}

			for _, r := range requirements {
				if len(r.Values) == 0 {
					v.labels[[2]string{r.Key, anyValue}] = true
				}
				for _, value := range r.Values {
					v.labels[[2]string{r.Key, value}] = true
				}
			}
		}
	}
}

// signature describes pods as far as the verdicts depend on them. direction is that of their own policies.
func (v vocabulary) signature(s *side, ends []end, direction netpol.Direction) string {
	var parts []string
	for _, e := range ends {
		part := fmt.Sprint(e.port, e.protocol)
		if pod := e.Pod(); pod != nil {
			part += v.describeLabels(pod.Labels) + v.describeLabels(pod.NamespaceLabels)
			if v.namespaces[pod.Namespace] {
				part += pod.Namespace
			}
			for _, port := range pod.Ports {
				if e.protocol == port.Protocol && port.Port == e.port && direction == netpol.Ingress {
					part += " " + port.Name
				}
			}
		}

		var ids []int
		for _, p := range e.Policies {
			if _, isolates := direction.Rules(p); isolates {
				ids = append(ids, v.policyID(s, p), int(netpol.Endpoint{Pod: e.Pod()}.SelectedBy(p)))
			}
		}
		parts = append(parts, part+fmt.Sprint(ids))
	}

	slices.Sort(parts)
	return strings.Join(slices.Compact(parts), "\n")
}

func (v vocabulary) describeLabels(labels netpol.Labels) string {
	var visible []string
	add := func(key, value string) {
		if v.labels[[2]string{key, value}] {
			visible = append(visible, key+"="+value)
		} else if v.labels[[2]string{key, anyValue}] || !labels.Complete {
			visible = append(visible, key)
		}
	}

	add(model.ServiceAccountLabel, labels.ServiceAccount)
	for key, value := range labels.Known {
		add(key, value)
	}
	slices.Sort(visible)
	return fmt.Sprint(visible, labels.Complete)
}

// policyID returns the same number for policies that differ only in their names.
func (v vocabulary) policyID(s *side, p model.NetworkPolicy) int {
	name := fmt.Sprint(p.Ref(), p.Field, p.Ingress)
	if s.policyIDs[name] == 0 {
		content := encodePolicies([]model.NetworkPolicy{p})[0]
		if v.policyIDs[content] == 0 {
			v.policyIDs[content] = len(v.policyIDs) + 1
		}
		s.policyIDs[name] = v.policyIDs[content]
	}
	return s.policyIDs[name]
}

// encodePolicies returns the sorted contents of policies, without their names.
func encodePolicies(policies []model.NetworkPolicy) (contents []string) {
	for _, p := range policies {
		p.Name = ""
		content, _ := json.Marshal(p) // cannot fail: a policy has only plain values
		contents = append(contents, string(content))
	}
	slices.Sort(contents)
	return contents
}
