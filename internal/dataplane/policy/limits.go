package policy

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// The limits of one policy. maxPairs limits the time for planning it.
const (
	maxWeight = 20_000
	maxPairs  = 1_000_000
)

// MaxElements limits the ranges, grants and ports of all policies together.
const MaxElements = 250_000

// maxWork limits the time and the memory of one Update to some seconds and some hundred MB. A comparison counts 1, and
// an entry in a set of a term counts memberWork.
const (
	maxWork    = 20_000_000
	memberWork = 4
)

// load is the share of a policy in the nearer one of the two limits, in elements.
func (p *policy) load() int { return max(p.cost, p.work/(maxWork/MaxElements)) }

// ErrTooLarge says that a Plan needs more than MaxElements, or too much work. Only its method Heaviest may be
// used afterwards.
var ErrTooLarge = errors.New("the NetworkPolicies need too many elements or comparisons")

// TooLargeReason says why a policy must not be given to a Plan; empty if it may. It counts the elements for one pod, as
// if each selector matched one class.
func TooLargeReason(p *model.NetworkPolicy) string {
	weight := 0
	for _, d := range netpol.Directions() {
		rules, isolates := d.Rules(*p)
		peers, ports := 0, 0
		for i := 0; isolates && i < len(rules) && weight <= maxWeight; i++ {
			r := rules[i]
			peers = peers + max(len(r.Peers), 1)
			ports = ports + len(r.Ports)
			weight += countPorts(r.Ports)
			if len(r.Peers) == 0 {
				weight++
			}
			for _, peer := range r.Peers {
				weight += max(countPieces(peer), 1)
			}
		}

		if peers*ports > maxPairs {
			return fmt.Sprintf("its %d peers and %d ports make more than %d pairs", peers, ports, maxPairs)
		}
	}

	if weight > maxWeight {
		return fmt.Sprintf("its ports and ranges need more than %d elements", maxWeight)
	}
	return ""
}

// LargestPolicies returns the policies with the most elements, after the first Update. They are as many as the plan
// must lose to fit, and at least some number. But each has half as many elements as the first, which has most.
func (p *Plan) LargestPolicies(least int) (heaviest []*model.NetworkPolicy, most int) {
	all := slices.SortedFunc(maps.Values(p.policies), func(a, b *policy) int {
		return cmp.Or(b.load()-a.load(), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})

	excess := -MaxElements
	for _, each := range all {
		excess = excess + each.load()
		most = max(most, each.load())
	}

	for _, each := range all {
		if each.load() == 0 || 2*each.load() < most || (excess <= 0 && len(heaviest) >= least) {
			break
		}
		heaviest, excess = append(heaviest, each.NetworkPolicy), excess-each.load()
	}
	return heaviest, most
}
