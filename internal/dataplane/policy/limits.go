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

// The limits of one policy. maxPeerPortPairs limits the time for planning it.
const (
	maxElementsPerPolicy = 20_000
	maxPeerPortPairs     = 1_000_000
)

// MaxElements limits the ranges, grants and ports of all policies together.
const MaxElements = 250_000

// maxWork limits the time and the memory of one Update to some seconds and some hundred MB. A comparison counts 1, and
// an entry in a set of a term counts setEntryWork.
const (
	maxWork      = 20_000_000
	setEntryWork = 4
)

// budgetShare is the share of a policy in the nearer one of the two limits, in elements.
func (p *policy) budgetShare() int { return max(p.elementCount, p.work/(maxWork/MaxElements)) }

// ErrTooLarge says that a Plan needs more than MaxElements, or too much work. Only its method Heaviest may be
// used afterwards.
var ErrTooLarge = errors.New("the NetworkPolicies need too many elements or comparisons")

// TooLargeReason says why a policy must not be given to a Plan; empty if it may. It counts the elements for one pod, as
// if each selector matched one class.
func TooLargeReason(p *model.NetworkPolicy) string {
	elements := 0
	for _, d := range netpol.Directions() {
		rules, isolates := d.Rules(*p)
		peers, ports := 0, 0
		for i := 0; isolates && i < len(rules) && elements <= maxElementsPerPolicy; i++ {
			r := rules[i]
			peers = peers + max(len(r.Peers), 1)
			ports = ports + len(r.Ports)
			elements += countPortElements(r.Ports)
			if len(r.Peers) == 0 {
				elements++
			}
			for _, peer := range r.Peers {
				elements += max(countAlignedPrefixes(peer), 1)
			}
		}

		if peers*ports > maxPeerPortPairs {
			return fmt.Sprintf("its %d peers and %d ports make more than %d pairs", peers, ports, maxPeerPortPairs)
		}
	}

	if elements > maxElementsPerPolicy {
		return fmt.Sprintf("its ports and ranges need more than %d elements", maxElementsPerPolicy)
	}
	return ""
}

// LargestPolicies returns the policies with the most elements, after the first Update. They are as many as the plan
// must lose to fit, and at least some number. But each has half as many elements as the first, which has most.
func (p *Plan) LargestPolicies(minCount int) (largest []*model.NetworkPolicy, maxShare int) {
	sorted := slices.SortedFunc(maps.Values(p.policies), func(a, b *policy) int {
		return cmp.Or(b.budgetShare()-a.budgetShare(), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})

	excess := -MaxElements
	for _, pol := range sorted {
		excess = excess + pol.budgetShare()
		maxShare = max(maxShare, pol.budgetShare())
	}

	for _, pol := range sorted {
		if pol.budgetShare() == 0 || 2*pol.budgetShare() < maxShare || (excess <= 0 && len(largest) >= minCount) {
			break
		}
		largest, excess = append(largest, pol.NetworkPolicy), excess-pol.budgetShare()
	}
	return largest, maxShare
}
