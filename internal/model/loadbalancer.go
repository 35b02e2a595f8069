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
	AuthorMinato  StatusAuthor = iota // also of an empty status
	AuthorMetalLB                     // minato takes its place
	AuthorCloud                       // a cloud controller, or any program with machines of its own in front of the nodes
	AuthorUnknown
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

// HasForeignStatus reports whether the status of a Service belongs to another load balancer. minato neither changes
// such a status nor announces its addresses, or the two programs would undo each other's work for ever.
func (l *LoadBalancing) HasForeignStatus(s *Service) bool {
	pooled := func(a netip.Addr) bool { return l.PoolByAddr(a) != nil }
	switch author := s.LoadBalancer.StatusAuthor; {
	case l == nil || author == AuthorMinato:
		return false
	case len(l.Pools) == 0:
		return l.Problem == "" || author != AuthorMetalLB // its pool may be the one with the error
	case s.LoadBalancer.Class != "": // it names minato
		return false
	case author == AuthorCloud:
		return true
	case author == AuthorMetalLB && !l.PoolsElsewhere:
		return false
	}
	return !slices.ContainsFunc(s.LoadBalancerAddrs, pooled)
}

// NodeNetworks are the networks of one node's links.
type NodeNetworks struct {
	Node     string         `json:"Node"`
	Networks []netip.Prefix `json:"Networks"`
}
