package model

import (
	"cmp"
	"net/netip"
)

// NetworkPolicy is a NetworkPolicy with the API's defaults. Snapshots have none, since no Service depends on them.
type NetworkPolicy struct {
	Namespace, Name           string
	Pods                      Selector
	Ingress, Egress           bool // the directions in which it isolates its pods
	IngressRules, EgressRules []PolicyRule

	// The rest is for the policies of other APIs, which only explain reads. Each of these has one direction.
	Kind             string            // empty for Kubernetes' own
	Field            string            // in which its object has the selector, such as "specs[1].endpointSelector"
	Namespaces       Selector          // of its pods; an empty Namespace stands for all
	NonIsolating     bool              // its rules count, but it isolates no pod
	UnsupportedRules []UnsupportedRule // that may overrule the others
}

// Ref returns the object that has the policy.
func (p NetworkPolicy) Ref() ObjectRef {
	return ObjectRef{Kind: cmp.Or(p.Kind, "NetworkPolicy"), ObjectName: ObjectName{Namespace: p.Namespace, Name: p.Name}}
}

// UnsupportedRule is a rule that minato cannot evaluate. Its PolicyRule covers every connection that it may match.
type UnsupportedRule struct {
	PolicyRule
	Denies bool // otherwise it may allow
}

// PolicyRule allows the connections that match one of its peers and one of its ports. An empty list matches all.
type PolicyRule struct {
	Peers []PolicyPeer
	Ports []PolicyPort
	// Implied says that minato has derived the rule from a written one; see netpol.ProxyListeners.
	Implied bool
	// Partial says that only some of the requests in these connections pass, as with Cilium's rules for HTTP.
	Partial bool
	// ProxiesDNS says that Cilium sees the answers to these queries, which it needs for the peers with a Name.
	ProxiesDNS bool
}

// PolicyPeer is an ipBlock if Block is valid. Without a Block and an Entity, it selects pods.
type PolicyPeer struct {
	Pods       Selector
	Namespaces *Selector // nil: the namespace of the policy
	CIDR       netip.Prefix
	Except     []netip.Prefix
	Entity     Entity // which the peer must be too, with Cilium
	FQDN       string // a DNS name, with Cilium's wildcards
}

// Entity is a class of peers, as Cilium names them.
type Entity string

// The entities. The last three are not Cilium's.
const (
	EntityAll         Entity = "all"
	EntityWorld       Entity = "world"
	EntityCluster     Entity = "cluster"
	EntityHost        Entity = "host"
	EntityRemoteNode  Entity = "remote-node"
	EntityAPIServer   Entity = "kube-apiserver"
	EntityIngress     Entity = "ingress"
	EntityNone        Entity = "none"
	EntitySomeOutside Entity = "outside addresses that are not known here"
	EntityNodes       Entity = "any node"
	EntityUnknown     Entity = "peers that are not known here"
)

// The labels that selectors of Cilium can ask for, although pods do not have them.
const (
	ServiceAccountLabel = "io.cilium.k8s.policy.serviceaccount"
	UnknownLabel        = "(unknown)" // stands for one that cannot be evaluated
)

// PolicyPort is the name of a container port or, without a name, a range of ports.
type PolicyPort struct {
	Protocol    Protocol
	Name        string
	First, Last uint16
}
