package announce

import (
	"slices"

	"minato/internal/model"
)

// matchingL2Advertisements returns those that allow nodes to announce an address of the pool for one of its Services. A pool that
// needs none, and an address that is in no pool, have one that allows everything.
func matchingL2Advertisements(pool *model.Pool, services []*model.Service) (all []model.L2Advertisement) {
	if pool == nil || !pool.Advertised {
		return []model.L2Advertisement{{}}
	}
	for _, a := range pool.Advertisements {
		if selectsAnyService(a.Services, services) {
			all = append(all, a)
		}
	}
	return all
}

func selectsAnyService(selectors model.Selectors, services []*model.Service) bool {
	return slices.ContainsFunc(services, func(s *model.Service) bool { return selectors.Match(s.LoadBalancer.Labels) })
}

// l2Permission is what advertisements say about a node.
type l2Permission struct {
	granted    bool
	interfaces []string // at which the node may announce; nil: all
	preference int
}

func permissionForNode(n *model.Node, all []model.L2Advertisement) (p l2Permission) {
	everywhere := false
	for _, a := range all {
		if !a.Nodes.Match(n.Labels) {
			continue
		}
		p.granted = true
		everywhere = everywhere || len(a.Interfaces) == 0
		p.interfaces = append(p.interfaces, a.Interfaces...)
		for _, preferred := range a.Preferred {
			if preferred.Nodes.Matches(n.Labels) {
				p.preference += preferred.Weight
			}
		}
	}

	if everywhere {
		p.interfaces = nil
	}

	slices.Sort(p.interfaces)
	p.interfaces = slices.Compact(p.interfaces)
	return p
}
