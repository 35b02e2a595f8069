// Package netpol decides whether NetworkPolicies allow a connection, and generates a policy that would allow it. Both
// explain and the kernel plan evaluate policies through this package.
//
// It follows the API specification, and judges the packet as a policy engine sees it. The caller must know how Services
// translate that packet, and which connections bypass the engine. Some facts may be missing, such as the labels of a
// client. If the result depends on them, it is Unknown.
package netpol

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// Tristate is a three-valued truth value. The values are ordered so that min is logical AND, and max is logical OR.
type Tristate int

// The values of a Tristate.
const (
	No Tristate = iota
	Unknown
	Yes
)

// FromBool converts a known fact to Yes or No.
func FromBool(yes bool) Tristate {
	if yes {
		return Yes
	}
	return No
}

// negate swaps Yes and No. Unknown stays Unknown.
func (t Tristate) negate() Tristate { return Yes - t }

// unknownIf returns Unknown if something is possible, and No otherwise.
func unknownIf(possible bool) Tristate {
	if possible {
		return Unknown
	}
	return No
}

// anyOf reports whether any of the items matches.
func anyOf[T model.PolicyRule | model.PolicyPeer | model.PolicyPort | netip.Prefix](
	items []T, matches func(T) Tristate,
) Tristate {
	result := No
	for _, item := range items {
		result = max(result, matches(item))
	}
	return result
}

// Direction says whose policies are evaluated: the client's (Egress) or the server's (Ingress).
type Direction string

// The directions of a policy rule.
const (
	Egress  Direction = "egress"
	Ingress Direction = "ingress"
)

// Directions returns both directions, in the order in which they apply to a packet.
func Directions() []Direction { return []Direction{Egress, Ingress} }

// Rules returns the policy's rules for this direction, and whether the policy isolates its pods in this direction.
func (d Direction) Rules(p model.NetworkPolicy) (rules []model.PolicyRule, isolates bool) {
	if d == Egress {
		return p.EgressRules, p.Egress
	}
	return p.IngressRules, p.Ingress
}

// Endpoints returns the two sides of a connection. subject is the side whose policies apply: the client for Egress, and
// the server for Ingress.
func (d Direction) Endpoints(c Connection) (subject, peer Endpoint) {
	if d == Egress {
		return c.From, c.To
	}
	return c.To, c.From
}

// Labels holds the labels of a pod or a namespace, as far as they are known.
type Labels struct {
	Known          map[string]string
	Complete       bool   // Known contains all labels
	ServiceAccount string // pods only: the value of model.ServiceAccountLabel; empty if unknown
	// AppNameHint allows a guess about a pod whose labels are unknown. If it is "dns", for example, the selector app=web
	// is assumed not to match the pod, while app=coredns still may. It may be empty.
	AppNameHint string
}

// selectsOtherApp reports whether a requirement asks for an application whose name does not contain l.AppNameHint.
func (l Labels) selectsOtherApp(r model.Requirement) bool {
	if l.AppNameHint == "" || len(r.Values) == 0 || isPseudoLabel(r.Key) {
		return false
	}

	// Of the standard Kubernetes labels, only these two say which application a pod runs.
	namesApp := r.Key == "app.kubernetes.io/name" || r.Key == "app.kubernetes.io/instance"
	if strings.Contains(r.Key, "kubernetes.io/") && !namesApp {
		return false
	}

	return !slices.ContainsFunc(r.Values, func(value string) bool { return strings.Contains(value, l.AppNameHint) })
}

// isPseudoLabel reports whether key is a label that Cilium selectors can match although pods do not carry it.
func isPseudoLabel(key string) bool {
	return key == model.ServiceAccountLabel || key == model.UnknownLabel
}

// matchSelector reports whether the labels meet all requirements of a selector.
func (l Labels) matchSelector(selector model.Selector) Tristate {
	result := Yes
	for _, r := range selector {
		result = min(result, l.matchRequirement(r))
	}
	return result
}

// matchRequirement reports whether the labels meet one requirement. The result is Unknown if the label may exist, but
// is not in l.Known.
func (l Labels) matchRequirement(r model.Requirement) Tristate {
	selector := model.Selector{r}
	if r.Key == model.ServiceAccountLabel && l.ServiceAccount != "" {
		return FromBool(selector.Matches(map[string]string{r.Key: l.ServiceAccount}))
	}

	_, hasLabel := l.Known[r.Key]
	knownAbsent := l.Complete && !isPseudoLabel(r.Key)
	if hasLabel || knownAbsent || l.selectsOtherApp(r) {
		return FromBool(selector.Matches(l.Known))
	}
	return Unknown
}

// Pod holds the properties of a pod that policies can match.
type Pod struct {
	Namespace               string // empty if unknown
	Labels, NamespaceLabels Labels
	Ports                   []model.Port // may be incomplete unless Labels.Complete is set
}

func (p *Pod) inNamespace(namespace string) Tristate {
	if p.Namespace == "" {
		return Unknown
	}
	return FromBool(p.Namespace == namespace)
}

// Endpoint is the client or the server of a connection.
type Endpoint struct {
	Pod                        *Pod         // nil for a node or a machine outside the cluster
	AddrRange                  netip.Prefix // the address, or the range in which the unknown address lies
	Aliases                    []*Pod       // other pods that a rule may select to match this endpoint
	AssumeOutsideNarrowerCIDRs bool         // if a CIDR covers only part of Addrs, assume that it does not match
	// AssumedRange says whether the address is private or public, for use when Addrs covers a whole IP family.
	AssumedRange AddrClass
	DNSName      string // the DNS name by which the client found an external machine; empty if unknown
	Entities     Entities
}

// inPrefix reports whether the endpoint's address lies in prefix.
func (e Endpoint) inPrefix(prefix netip.Prefix) Tristate {
	if !prefix.Overlaps(e.AddrRange) {
		return No
	}
	if prefix.Bits() > e.AddrRange.Bits() { // prefix covers only some of the possible addresses
		return unknownIf(!e.AssumeOutsideNarrowerCIDRs)
	}
	return Yes
}

// SelectedBy reports whether a policy applies to the endpoint.
func (e Endpoint) SelectedBy(p model.NetworkPolicy) Tristate {
	if e.Pod == nil {
		return No
	}

	selected := min(e.Pod.NamespaceLabels.matchSelector(p.Namespaces), e.Pod.Labels.matchSelector(p.Pods))
	if p.Namespace == "" {
		return selected
	}
	return min(selected, e.Pod.inNamespace(p.Namespace))
}

// MatchesPeer reports whether the endpoint matches a peer of a rule. namespace is the namespace of the rule's policy.
func (e Endpoint) MatchesPeer(peer model.PolicyPeer, namespace string) Tristate {
	switch {
	// For a Tristate, min is AND. Entities and FQDNs occur only in Cilium's policies.
	case peer.CIDR.IsValid():
		return min(e.inIPBlock(peer), e.Entities.matchEntity(peer.Entity))
	case peer.Entity != "":
		return min(e.matchesName(peer.FQDN), e.Entities.matchEntity(peer.Entity))
	}

	result := e.Pod.matchesPeer(peer, namespace)
	for _, alias := range e.Aliases {
		result = max(result, alias.matchesPeer(peer, namespace))
	}
	return result
}

// matchesPeer reports whether the peer's namespace and pod selectors select the pod. p may be nil.
func (p *Pod) matchesPeer(peer model.PolicyPeer, namespace string) Tristate {
	switch {
	case p == nil:
		return No
	case peer.Namespaces == nil:
		return min(p.inNamespace(namespace), p.Labels.matchSelector(peer.Pods))
	}
	return min(p.NamespaceLabels.matchSelector(*peer.Namespaces), p.Labels.matchSelector(peer.Pods))
}

// matchesAnyPeer reports whether the endpoint matches one of the peers of a rule. An empty list matches every endpoint.
func (e Endpoint) matchesAnyPeer(peers []model.PolicyPeer, namespace string) Tristate {
	if len(peers) == 0 {
		return Yes
	}
	return anyOf(peers, func(peer model.PolicyPeer) Tristate { return e.MatchesPeer(peer, namespace) })
}

// Connection describes the first packet of a connection.
type Connection struct {
	From, To Endpoint
	Port     uint16
	Protocol model.Protocol
}

// ResolvePort converts a port of a rule to numeric port ranges. A named port is looked up in the container ports of
// server, which is nil unless the server is a pod.
func ResolvePort(port model.PolicyPort, server *Pod) []model.PolicyPort {
	if port.Name == "" {
		return []model.PolicyPort{port}
	}
	if server == nil {
		return nil
	}

	var ranges []model.PolicyPort
	for _, declared := range server.Ports {
		if declared.Name == port.Name && declared.Protocol == port.Protocol {
			ranges = append(ranges, model.PolicyPort{Protocol: port.Protocol, First: declared.Port, Last: declared.Port})
		}
	}
	return ranges
}

// matchesAnyPort reports whether the connection goes to one of the ports of a rule. An empty list matches every port.
func (c Connection) matchesAnyPort(ports []model.PolicyPort) Tristate {
	if len(ports) == 0 {
		return Yes
	}
	return anyOf(ports, c.matchesPort)
}

// matchesPort reports whether the connection goes to the given port or port range.
func (c Connection) matchesPort(port model.PolicyPort) Tristate {
	if port.Protocol != c.Protocol {
		return No
	}

	server := c.To.Pod
	for _, r := range ResolvePort(port, server) {
		if r.First <= c.Port && c.Port <= r.Last {
			return Yes
		}
	}

	// If only part of the pod's spec is known, it may still declare the named port. Port 0 of such a pod stands for
	// a port whose number is unknown.
	return unknownIf((port.Name != "" || c.Port == 0) && server != nil && !server.Labels.Complete)
}

// allowedBy reports whether any rule of the policy allows the connection in direction d.
func (c Connection) allowedBy(p model.NetworkPolicy, d Direction) Tristate {
	rules, _ := d.Rules(p)
	return anyOf(rules, func(rule model.PolicyRule) Tristate { return c.matchesRule(rule, p.Namespace, d) })
}

// matchesRule reports whether the connection matches a rule. namespace is the namespace of the rule's policy.
func (c Connection) matchesRule(rule model.PolicyRule, namespace string, d Direction) Tristate {
	_, peer := d.Endpoints(c)
	return min(c.matchesAnyPort(rule.Ports), peer.matchesAnyPeer(rule.Peers, namespace))
}

// Decision is the verdict of the policies for one direction of a connection.
type Decision struct {
	Allowed Tristate
	// Policies lists the policies that decided: those that allow the connection if Allowed is Yes, and otherwise those
	// that may isolate the pod. It is empty if no policy selects the pod.
	Policies []model.NetworkPolicy
}

// Decide evaluates the policies for one direction of a connection. A connection succeeds only if both directions allow
// it.
func Decide(policies []model.NetworkPolicy, d Direction, c Connection) Decision {
	// Cilium can match an external server by name only if it has seen the client's DNS lookup.
	if d == Egress && c.To.Entities.World != No && !ProxiesDNS(policies, c.From) {
		c.To.DNSName = nameUnknownToCilium
	}
	return decideWith(policies, d, c, func(p model.NetworkPolicy) Tristate { return c.allowedBy(p, d) })
}

// AdmitsAnyClient decides whether the policies allow at least one client to connect to a port of a pod.
func AdmitsAnyClient(policies []model.NetworkPolicy, pod *Pod, port uint16, protocol model.Protocol) Decision {
	c := Connection{To: Endpoint{Pod: pod}, Port: port, Protocol: protocol}
	return decideWith(policies, Ingress, c, func(p model.NetworkPolicy) Tristate {
		return anyOf(p.IngressRules, func(rule model.PolicyRule) Tristate { return c.matchesAnyPort(rule.Ports) })
	})
}

// IngressPeers returns the peers of all ingress rules that may apply to a port of a pod.
func IngressPeers(policies []model.NetworkPolicy, pod *Pod, port uint16, protocol model.Protocol) []model.PolicyPeer {
	c := Connection{To: Endpoint{Pod: pod}, Port: port, Protocol: protocol}

	var peers []model.PolicyPeer
	for _, policy := range policies {
		if !policy.Ingress || c.To.SelectedBy(policy) == No {
			continue
		}
		for _, rule := range policy.IngressRules {
			if c.matchesAnyPort(rule.Ports) != No {
				peers = append(peers, rule.Peers...)
			}
		}
	}
	return peers
}

// decideWith combines the results of all policies into one Decision for direction d. It calls allows for each policy
// that may select the pod, to learn whether that policy's rules allow the connection.
func decideWith(
	policies []model.NetworkPolicy, d Direction, c Connection, allows func(model.NetworkPolicy) Tristate,
) Decision {
	subject, _ := d.Endpoints(c)

	// For a Tristate, max is OR and min is AND.
	var isolating []model.NetworkPolicy // the policies that may isolate the pod
	isolated := No                      // whether some policy isolates the pod
	allIsolatingAllow := Yes            // whether every policy in isolating allows the connection
	anyAllows := No                     // whether some policy allows the connection
	for _, policy := range policies {
		_, hasDirection := d.Rules(policy)
		selected := subject.SelectedBy(policy)
		if !hasDirection || selected == No {
			continue
		}

		// NetworkPolicies only add permissions, so one policy that allows the connection is enough.
		allowed := allows(policy)
		if selected == Yes && allowed == Yes {
			return Decision{Allowed: Yes, Policies: []model.NetworkPolicy{policy}}
		}

		anyAllows = max(anyAllows, allowed)
		if !policy.NonIsolating {
			isolating = append(isolating, policy)
			isolated = max(isolated, selected)
			allIsolatingAllow = min(allIsolatingAllow, allowed)
		}
	}

	switch {
	case allIsolatingAllow == Yes:
		// Every policy that might isolate the pod allows the connection. That includes the case of no such policy.
		return Decision{Allowed: Yes, Policies: isolating}
	case isolated == Yes && anyAllows == No:
		return Decision{Allowed: No, Policies: isolating}
	}
	return Decision{Allowed: Unknown, Policies: isolating}
}
