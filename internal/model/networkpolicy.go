package model

import (
	"cmp"
	"net/netip"
)

// NetworkPolicy is a NetworkPolicy with the API defaults applied. Policies are not part of a Snapshot, because no
// Service depends on them.
type NetworkPolicy struct {
	Namespace, Name           string
	Pods                      Selector
	Ingress, Egress           bool // the directions in which the policy isolates its pods
	IngressRules, EgressRules []PolicyRule

	// The remaining fields are only for other kinds of policies, such as Cilium's, which `minato explain` reads. Each such
	// policy sets either Ingress or Egress, not both.
	Kind             string            // empty for a Kubernetes NetworkPolicy
	Field            string            // path of the selector in the object, such as "specs[1].endpointSelector"
	Namespaces       Selector          // restricts the namespaces in which pods are selected
	NonIsolating     bool              // the policy adds allow rules, but causes no default deny
	UnsupportedRules []UnsupportedRule // rules that minato cannot evaluate
}

// Ref returns a reference to the API object that defines the policy.
func (p NetworkPolicy) Ref() ObjectRef {
	return ObjectRef{
		Kind:       cmp.Or(p.Kind, "NetworkPolicy"),
		ObjectName: ObjectName{Namespace: p.Namespace, Name: p.Name},
	}
}

// UnsupportedRule is a rule that minato cannot evaluate. The embedded PolicyRule matches every connection that the
// original rule might match.
type UnsupportedRule struct {
	PolicyRule
	Denies bool // true for a deny rule, false for an allow rule
}

// PolicyRule allows the connections that match one of its peers and one of its ports. An empty list matches all.
type PolicyRule struct {
	Peers []PolicyPeer
	Ports []PolicyPort
	// AddedByMinato is true if the user did not write the rule; netpol.ProxyListeners.AddListenerRules added it.
	AddedByMinato bool
	// AllowsOnlySomeRequests is true if the rule allows only some requests on a matching connection, like Cilium's HTTP
	// rules.
	AllowsOnlySomeRequests bool
	// ProxiesDNS is true if Cilium inspects the DNS queries that match the rule. Cilium's toFQDNs rules work only for
	// names that it has seen in this way.
	ProxiesDNS bool
}

// PolicyPeer is the source or destination in a PolicyRule. It is an ipBlock if CIDR is set, a Cilium entity if only
// Entity is set, and otherwise a pod selector.
type PolicyPeer struct {
	Pods       Selector
	Namespaces *Selector // nil means the policy's own namespace
	CIDR       netip.Prefix
	Except     []netip.Prefix
	Entity     Entity // Cilium only: the peer must also belong to this entity
	FQDN       string // a DNS name, with Cilium's wildcards
}

// Entity is a class of peers in a Cilium policy, such as "world" or "host".
type Entity string

// The entities that Cilium defines. The last three are minato's own, and their values are phrases for `minato explain`.
const (
	EntityAll             Entity = "all"
	EntityWorld           Entity = "world"
	EntityCluster         Entity = "cluster"
	EntityHost            Entity = "host"
	EntityRemoteNode      Entity = "remote-node"
	EntityAPIServer       Entity = "kube-apiserver"
	EntityIngress         Entity = "ingress"
	EntityNone            Entity = "none"
	EntityUnknownExternal Entity = "outside addresses that are not known here"
	EntityNodes           Entity = "any node"
	EntityUnknown         Entity = "peers that are not known here"
)

// Pseudo-labels that Cilium selectors can match although pods do not carry them.
const (
	ServiceAccountLabel = "io.cilium.k8s.policy.serviceaccount"
	UnknownLabel        = "(unknown)" // replaces a label that cannot be evaluated
)

// PolicyPort is a port in a PolicyRule: either a named container port or, if Name is empty, the range from First to
// Last.
type PolicyPort struct {
	Protocol    Protocol
	Name        string
	First, Last uint16
}
