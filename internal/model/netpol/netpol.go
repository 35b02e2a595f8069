// Package netpol decides whether NetworkPolicies allow a connection, and writes a policy that would. Both explain and
// the plan for the kernel read policies through it.
//
// It follows the specification of the API, for the packet as a policy engine sees it. The caller knows how Services
// translate that packet, and which connections no engine sees. Facts may be missing, such as the labels of a client.
// The answer is Unknown if it depends on them.
package netpol

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// Tristate is a truth value. Its order makes min the logical "and", and max the logical "or".
type Tristate int

// The answers.
const (
	No Tristate = iota
	Unknown
	Yes
)

// FromBool returns the Answer for a known fact.
func FromBool(yes bool) Tristate {
	if yes {
		return Yes
	}
	return No
}

func (a Tristate) negate() Tristate { return Yes - a }

// anyOf reports whether one of the items matches.
func anyOf[T model.PolicyRule | model.PolicyPeer | model.PolicyPort | netip.Prefix](items []T,
	matches func(T) Tristate) (a Tristate) {
	for _, item := range items {
		a = max(a, matches(item))
	}
	return a
}

// Direction says whose policies decide: those of the client, or those of the server.
type Direction string

// The directions.
const (
	Egress  Direction = "egress"
	Ingress Direction = "ingress"
)

// Directions returns both, in the order in which a packet meets them.
func Directions() []Direction { return []Direction{Egress, Ingress} }

// Rules returns the rules of a policy, and whether the policy isolates its pods in this direction.
func (d Direction) Rules(p model.NetworkPolicy) (rules []model.PolicyRule, isolates bool) {
	if d == Egress {
		return p.EgressRules, p.Egress
	}
	return p.IngressRules, p.Ingress
}

// Endpoints returns the end whose policies decide, and the other end.
func (d Direction) Endpoints(c Connection) (subject, peer Endpoint) {
	if d == Egress {
		return c.From, c.To
	}
	return c.To, c.From
}

// Labels are those of a pod or a namespace.
type Labels struct {
	Known          map[string]string
	Complete       bool   // there are no others
	ServiceAccount string // of a pod, for model.ServiceAccountLabel; empty if it is not known
	Product        string // a word that its unknown labels would have, apart from Kubernetes' usual ones; may be empty
}

// selectsOtherProduct reports whether a requirement is about another application than the Product.
func (l Labels) selectsOtherProduct(r model.Requirement) bool {
	usual := (strings.Contains(r.Key, "kubernetes.io/") && r.Key != "app.kubernetes.io/name" &&
		r.Key != "app.kubernetes.io/instance") || r.Key == model.ServiceAccountLabel || r.Key == model.UnknownLabel
	return l.Product != "" && len(r.Values) > 0 && !usual &&
		!slices.ContainsFunc(r.Values, func(value string) bool { return strings.Contains(value, l.Product) })
}

func (l Labels) matchSelector(s model.Selector) Tristate {
	a := Yes
	for _, r := range s {
		switch _, has := l.Known[r.Key]; {
		case r.Key == model.ServiceAccountLabel && l.ServiceAccount != "":
			a = min(a, FromBool(model.Selector{r}.Matches(map[string]string{r.Key: l.ServiceAccount})))
		case has || l.selectsOtherProduct(r) || (l.Complete && r.Key != model.ServiceAccountLabel && r.Key != model.UnknownLabel):
			a = min(a, FromBool(model.Selector{r}.Matches(l.Known)))
		default:
			a = min(a, Unknown)
		}
	}
	return a
}

// Pod holds what policies can ask about a pod.
type Pod struct {
	Namespace               string // empty if unknown
	Labels, NamespaceLabels Labels
	Ports                   []model.Port // there may be others unless Labels is complete
}

func (p *Pod) inNamespace(namespace string) Tristate {
	if p.Namespace == "" {
		return Unknown
	}
	return FromBool(p.Namespace == namespace)
}

// Endpoint is one end of a connection.
type Endpoint struct {
	Pod                   *Pod         // nil for a node or a machine outside the cluster
	Addrs                 netip.Prefix // its address, or the range in which the address lies
	Aliases               []*Pod       // it is a peer wherever one of these is, too
	OutsideNarrowerBlocks bool         // its address lies in no block that is narrower than Addrs
	// AssumedRange narrows Addrs if that has all addresses of a family.
	AssumedRange AddrClass
	Name         string // by which the client has found a machine outside the cluster; empty if that is not known
	Entities     Entities
}

func (e Endpoint) inPrefix(block netip.Prefix) Tristate {
	if block.Overlaps(e.Addrs) && block.Bits() > e.Addrs.Bits() {
		return min(Unknown, FromBool(!e.OutsideNarrowerBlocks))
	}
	return FromBool(block.Overlaps(e.Addrs))
}

// SelectedBy reports whether a policy applies to the end.
func (e Endpoint) SelectedBy(p model.NetworkPolicy) Tristate {
	if e.Pod == nil {
		return No
	}
	a := min(e.Pod.NamespaceLabels.matchSelector(p.Namespaces), e.Pod.Labels.matchSelector(p.Pods))
	if p.Namespace == "" {
		return a
	}
	return min(a, e.Pod.inNamespace(p.Namespace))
}

// MatchesPeer reports whether the end is a peer of a policy in a namespace.
func (e Endpoint) MatchesPeer(p model.PolicyPeer, namespace string) Tristate {
	switch {
	case p.CIDR.IsValid():
		return min(e.inIPBlock(p), e.Entities.matchEntity(p.Entity))
	case p.Entity != "":
		return min(e.matchesName(p.FQDN), e.Entities.matchEntity(p.Entity))
	}
	a := e.Pod.matchesPeer(p, namespace)
	for _, other := range e.Aliases {
		a = max(a, other.matchesPeer(p, namespace))
	}
	return a
}

func (p *Pod) matchesPeer(peer model.PolicyPeer, namespace string) Tristate {
	switch {
	case p == nil:
		return No
	case peer.Namespaces == nil:
		return min(p.inNamespace(namespace), p.Labels.matchSelector(peer.Pods))
	}
	return min(p.NamespaceLabels.matchSelector(*peer.Namespaces), p.Labels.matchSelector(peer.Pods))
}

func (e Endpoint) matchesAnyPeer(peers []model.PolicyPeer, namespace string) Tristate {
	return max(FromBool(len(peers) == 0),
		anyOf(peers, func(p model.PolicyPeer) Tristate { return e.MatchesPeer(p, namespace) }))
}

// Connection is the first packet of a connection.
type Connection struct {
	From, To Endpoint
	Port     uint16
	Protocol model.Protocol
}

// ResolvePort returns the ranges that a port of a policy stands for. A name is that of a port of the server, which is
// nil unless it is a pod.
func ResolvePort(p model.PolicyPort, server *Pod) (ranges []model.PolicyPort) {
	if p.Name == "" {
		return []model.PolicyPort{p}
	}
	if server != nil {
		for _, own := range server.Ports {
			if own.Name == p.Name && own.Protocol == p.Protocol {
				ranges = append(ranges, model.PolicyPort{Protocol: p.Protocol, First: own.Port, Last: own.Port})
			}
		}
	}
	return ranges
}

// matchesAnyPort reports whether the connection goes to one of the ports.
func (c Connection) matchesAnyPort(ports []model.PolicyPort) Tristate {
	within := func(p model.PolicyPort) Tristate { return FromBool(p.First <= c.Port && c.Port <= p.Last) }
	return max(FromBool(len(ports) == 0), anyOf(ports, func(p model.PolicyPort) Tristate {
		unseen := p.Name != "" && c.To.Pod != nil && !c.To.Pod.Labels.Complete
		return min(FromBool(p.Protocol == c.Protocol),
			max(anyOf(ResolvePort(p, c.To.Pod), within), min(Unknown, FromBool(unseen))))
	}))
}

// allowedBy reports whether a rule of a policy allows the connection.
func (c Connection) allowedBy(p model.NetworkPolicy, d Direction) Tristate {
	rules, _ := d.Rules(p)
	return anyOf(rules, func(r model.PolicyRule) Tristate { return c.matchesRule(r, p.Namespace, d) })
}

// matchesRule reports whether a rule of a policy in a namespace holds for the connection.
func (c Connection) matchesRule(r model.PolicyRule, namespace string, d Direction) Tristate {
	_, peer := d.Endpoints(c)
	return min(c.matchesAnyPort(r.Ports), peer.matchesAnyPeer(r.Peers, namespace))
}

// Decision is the outcome of one direction of a connection.
type Decision struct {
	Allowed Tristate
	// Policies allow the connection if Allowed is Yes. Otherwise they isolate the pod, or may do so. There are none if no
	// policy selects the pod.
	Policies []model.NetworkPolicy
}

// Decide applies policies to one direction of a connection. The connection needs both directions.
func Decide(policies []model.NetworkPolicy, d Direction, c Connection) Decision {
	if d == Egress && c.To.Entities.World != No && !ProxiesDNS(policies, c.From) {
		c.To.Name = unobservedName
	}
	return decideWith(policies, d, c, func(p model.NetworkPolicy) Tristate { return c.allowedBy(p, d) })
}

// AdmitsAnyClient decides whether any client at all may connect to a port of a pod.
func AdmitsAnyClient(policies []model.NetworkPolicy, pod *Pod, port uint16, protocol model.Protocol) Decision {
	c := Connection{To: Endpoint{Pod: pod}, Port: port, Protocol: protocol}
	return decideWith(policies, Ingress, c, func(p model.NetworkPolicy) Tristate {
		return anyOf(p.IngressRules, func(r model.PolicyRule) Tristate { return c.matchesAnyPort(r.Ports) })
	})
}

// IngressPeers returns the peers of the ingress rules that may hold for a port of a pod.
func IngressPeers(
	policies []model.NetworkPolicy, pod *Pod, port uint16, protocol model.Protocol,
) (all []model.PolicyPeer) {
	c := Connection{To: Endpoint{Pod: pod}, Port: port, Protocol: protocol}
	for _, p := range policies {
		for _, r := range p.IngressRules {
			if p.Ingress && c.To.SelectedBy(p) != No && c.matchesAnyPort(r.Ports) != No {
				all = append(all, r.Peers...)
			}
		}
	}
	return all
}

func decideWith(policies []model.NetworkPolicy, d Direction, c Connection,
	allows func(model.NetworkPolicy) Tristate) Decision {
	subject, _ := d.Endpoints(c)
	var selecting []model.NetworkPolicy
	isolated := No
	best := No
	worst := Yes
	for _, p := range policies {
		selected := subject.SelectedBy(p)
		if _, isolates := d.Rules(p); !isolates || selected == No {
			continue
		}

		allowed := allows(p)
		if min(selected, allowed) == Yes {
			return Decision{Yes, []model.NetworkPolicy{p}}
		}

		best = max(best, allowed)
		if !p.NonIsolating {
			selecting = append(selecting, p)
			isolated = max(isolated, selected)
			worst = min(worst, allowed)
		}
	}

	switch {
	case worst == Yes: // whichever of them select the pod, they allow the connection
		return Decision{Yes, selecting}
	case isolated == Yes && best == No:
		return Decision{No, selecting}
	}
	return Decision{Unknown, selecting}
}
