package model

import (
	"net/netip"
	"slices"
)

// LoadBalancerClass is the spec.loadBalancerClass that minato serves by default, in addition to Services without a
// class.
const LoadBalancerClass = "minato.io/lb"

// BGPNodeLabel, set to "true" on a node, moves the node's BGP sessions to minato while MetalLB still runs on other
// nodes. See LoadBalancing.TakenOverNodes.
const BGPNodeLabel = "minato.io/bgp"

// StatusAuthor identifies the controller that wrote the load balancer status of a Service.
type StatusAuthor uint8

// The controllers that can write a load balancer status.
const (
	AuthorMinato  StatusAuthor = iota // also used for an empty status
	AuthorMetalLB                     // minato replaces this controller
	AuthorCloud                       // a cloud controller, or any other that runs its own machines in front of the nodes
	AuthorUnknown
)

// Serves reports whether s is a LoadBalancer Service of a class that minato serves. l may be nil.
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
// such a status nor announces its addresses, because the two controllers would otherwise keep undoing each other's
// work.
func (l *LoadBalancing) HasForeignStatus(svc *Service) bool {
	author := svc.LoadBalancer.StatusAuthor
	switch {
	case l == nil || author == AuthorMinato:
		return false
	case len(l.Pools) == 0:
		// minato has no pools, so the address is foreign. The exception is an address from MetalLB while the configuration is
		// invalid, because it may come from the rejected pool.
		return l.Problem == "" || author != AuthorMetalLB
	case svc.LoadBalancer.Class != "": // the Service explicitly asks for minato
		return false
	case author == AuthorCloud:
		return true
	case author == AuthorMetalLB && !l.HasPoolsInOtherNamespaces:
		return false // minato replaces the only MetalLB, and inherits its addresses
	}

	// In all other cases, the status is minato's if one of its addresses is in a pool.
	isInPool := func(addr netip.Addr) bool { return l.PoolByAddr(addr) != nil }
	return !slices.ContainsFunc(svc.LoadBalancerAddrs, isInPool)
}

// NodeNetworks lists the networks to which the interfaces of one node are attached.
type NodeNetworks struct {
	Node     string         `json:"Node"`
	Networks []netip.Prefix `json:"Networks"`
}
