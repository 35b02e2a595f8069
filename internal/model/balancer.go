package model

import (
	"net/netip"
	"slices"
)

// LoadBalancerClass is the spec.loadBalancerClass that minato serves by default, beside Services without a class.
const LoadBalancerClass = "minato.io/lb"

// BGPNodeLabel with the value "true" hands the BGP sessions of a node to minato while MetalLB still runs on other
// nodes. See LoadBalancing.TakenOver.
const BGPNodeLabel = "minato.io/bgp"

// StatusAuthor is the program that has written the load balancer status of a Service.
type StatusAuthor uint8

// The authors of a status.
const (
	ByMinato  StatusAuthor = iota // also of an empty status
	ByMetalLB                     // minato takes its place
	ByCloud                       // a cloud controller, or any program with machines of its own in front of the nodes
	ByUnknown
)

// Serves reports whether a Service asks for a load balancer of minato's class. l may be nil.
func (l *LoadBalancing) Serves(s *Service) bool {
	if s == nil || s.Type != TypeLoadBalancer {
		return false
	}
	if l != nil && l.Class != "" {
		return s.LoadBalancer.Class == l.Class
	}
	return s.LoadBalancer.Class == "" || s.LoadBalancer.Class == LoadBalancerClass
}

// Foreign reports whether the status of a Service belongs to another load balancer. minato neither changes such a
// status nor announces its addresses, or the two programs would undo each other's work for ever.
func (l *LoadBalancing) Foreign(s *Service) bool {
	pooled := func(a netip.Addr) bool { return l.Pool(a) != nil }
	switch author := s.LoadBalancer.Author; {
	case l == nil || author == ByMinato:
		return false
	case len(l.Pools) == 0:
		return l.Problem == "" || author != ByMetalLB // its pool may be the one with the error
	case s.LoadBalancer.Class != "": // it names minato
		return false
	case author == ByCloud:
		return true
	case author == ByMetalLB && !l.PoolsElsewhere:
		return false
	}
	return !slices.ContainsFunc(s.LoadBalancerAddrs, pooled)
}

// NodeLinks are the networks of one node's links.
type NodeLinks struct {
	Node     string         `json:"Node"`
	Networks []netip.Prefix `json:"Networks"`
}
