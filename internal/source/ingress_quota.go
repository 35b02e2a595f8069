package source

import (
	"slices"

	"minato/internal/model"
	"minato/internal/text/regexsize"
)

// updateRegexQuota charges the changed Ingresses to the quotas of their namespaces, and adds those to stale whose room
// may have changed. changes has their earlier versions.
func (j *joiner) updateRegexQuota(changes map[model.IngressName]*model.Ingress, stale map[model.IngressName]struct{}) {
	for name, old := range changes {
		j.chargeRegexQuota(name)

		// An alias compiles the paths of all Ingresses for its host again.
		for _, version := range []*model.Ingress{old, j.Ingresses.byName[name]} {
			if countAliases(version) == 0 {
				continue
			}
			for _, neighbor := range j.neighbors(version) {
				j.chargeRegexQuota(neighbor.Name)
				stale[neighbor.Name] = struct{}{}
			}
		}
	}

	for _, ref := range j.regexQuota.Settle() {
		stale[ref.ObjectName] = struct{}{}
	}
}

// chargeRegexQuota records what an Ingress needs of its namespace's quota. It may have been deleted. Every path counts,
// because another Ingress can turn it into a regular expression.
func (j *joiner) chargeRegexQuota(name model.IngressName) {
	meta := model.ObjectMeta{Ref: ingressRef(name)}
	var steps int
	ing := j.Ingresses.byName[name]
	if ing != nil {
		meta.Created = ing.Created
		for _, rule := range ing.Rules {
			for _, path := range rule.Paths {
				steps += regexsize.Expansion(path.Path)
			}
		}
	}

	if steps > 0 {
		copies := 1 + countAliases(ing)
		for _, neighbor := range j.neighbors(ing) {
			copies += countAliases(neighbor)
		}
		steps *= copies
	}
	j.regexQuota.Set(meta, steps)
}

// neighbors returns the other Ingresses of its namespace that share a host with ing.
func (j *joiner) neighbors(ing *model.Ingress) (found []*model.Ingress) {
	for _, host := range ing.NamedHosts() {
		for _, other := range j.ingressesByHost[host] {
			if other.Name != ing.Name && other.Name.Namespace == ing.Name.Namespace {
				found = append(found, other)
			}
		}
	}

	slices.SortFunc(found, func(a, b *model.Ingress) int { return a.Name.Compare(b.Name) })
	return slices.Compact(found)
}

// countAliases returns the number of server aliases of an Ingress, which may be nil.
func countAliases(ing *model.Ingress) (n int) {
	if ing == nil {
		return 0
	}

	for _, rule := range ing.Rules {
		if rule.IsAlias && rule.RedirectTo == "" {
			n++
		}
	}
	return n
}

func ingressRef(name model.IngressName) model.ObjectRef {
	return model.ObjectRef{Kind: "Ingress", ObjectName: name}
}
