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
	AuthorMinato StatusAuthor = iota // also used for an empty status
	AuthorMetalLB
	AuthorCloud // a controller with external load balancers, as in a cloud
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
		// Without pools, minato cannot have assigned the address. But if the pools are only missing because the configuration
		// is invalid, an address from MetalLB may still be in one of them.
		return l.Problem == "" || author != AuthorMetalLB
	case svc.LoadBalancer.Class != "": // the Service explicitly asks for minato
		return false
	case author == AuthorCloud:
		return true
	case author == AuthorMetalLB && !l.HasPoolsInOtherNamespaces:
		return false // minato replaces the only MetalLB, and inherits its addresses
	}

	// Otherwise the status is foreign unless one of its addresses is in a pool of minato.
	isInPool := func(addr netip.Addr) bool { return l.PoolByAddr(addr) != nil }
	return !slices.ContainsFunc(svc.LoadBalancerAddrs, isInPool)
}

// NodeNetworks lists the networks to which the interfaces of one node are attached.
type NodeNetworks struct {
	Node     string         `json:"Node"`
	Networks []netip.Prefix `json:"Networks"`
}
