package announce

import (
	"slices"

	"minato/internal/model"
)

// matchingL2Advertisements returns the pool's L2Advertisements that select at least one of the Services. If pool is nil
// or requires no advertisement, it returns a single advertisement that allows every node and interface.
func matchingL2Advertisements(pool *model.Pool, services []*model.Service) []model.L2Advertisement {
	if pool == nil || !pool.RestrictedByAdvertisements {
		return []model.L2Advertisement{{}}
	}

	var matching []model.L2Advertisement
	for _, ad := range pool.L2Advertisements {
		if selectsAnyService(ad.Services, services) {
			matching = append(matching, ad)
		}
	}
	return matching
}

func selectsAnyService(selectors model.Selectors, services []*model.Service) bool {
	return slices.ContainsFunc(services, func(svc *model.Service) bool {
		return selectors.Match(svc.LoadBalancer.Labels)
	})
}

// l2Permission is the combined effect of an address's L2Advertisements on one node.
type l2Permission struct {
	isNodeSelected   bool     // at least one advertisement selects the node
	interfaces       []string // the interfaces on which the node may announce; nil allows all
	preferenceWeight int      // the sum of the weights of all node preferences that match
}

// permissionForNode merges the L2Advertisements that select the node.
func permissionForNode(node *model.Node, ads []model.L2Advertisement) l2Permission {
	var perm l2Permission
	allInterfaces := false
	for _, ad := range ads {
		if !ad.Nodes.Match(node.Labels) {
			continue
		}

		perm.isNodeSelected = true
		allInterfaces = allInterfaces || len(ad.Interfaces) == 0
		perm.interfaces = append(perm.interfaces, ad.Interfaces...)
		for _, preferred := range ad.Preferred {
			if preferred.Nodes.Matches(node.Labels) {
				perm.preferenceWeight += preferred.Weight
			}
		}
	}

	if allInterfaces {
		perm.interfaces = nil
	}
	slices.Sort(perm.interfaces)
	perm.interfaces = slices.Compact(perm.interfaces)
	return perm
}
