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

// These limits apply to each policy on its own. maxPeerPortPairs bounds the time that it takes to plan a policy.
const (
	maxElementsPerPolicy = 20_000
	maxPeerPortPairs     = 1_000_000
)

// MaxElements limits the total number of prefix, grant and port elements for all policies.
const MaxElements = 250_000

// maxWorkUnits keeps one Update within a few seconds and a few hundred MB of memory. Comparing a policy peer with an
// address costs one unit. Storing a link between them costs workUnitsPerSetEntry, because it also takes memory.
const (
	maxWorkUnits         = 20_000_000
	workUnitsPerSetEntry = 4
)

// budgetShare measures how expensive the policy is. It returns its number of elements or its planning work, whichever
// is larger. Work is scaled so that maxWorkUnits equals MaxElements.
func (p *policy) budgetShare() int {
	return max(p.elementCount, p.workUnits/(maxWorkUnits/MaxElements))
}

// ErrTooLarge means that a Plan exceeds MaxElements or needs too much work. After this error, only LargestPolicies may
// be called on the Plan.
var ErrTooLarge = errors.New("the NetworkPolicies need too many elements or comparisons")

// TooLargeReason explains why a policy is too large to be passed to a Plan, or returns "" if it is not. It estimates
// the policy's nftables elements for a single pod, and counts one element per label selector.
func TooLargeReason(p *model.NetworkPolicy) string {
	elements := 0
	for _, d := range netpol.Directions() {
		rules, isolates := d.Rules(*p)
		if !isolates {
			continue
		}

		var peers, ports int
		for _, r := range rules {
			if elements > maxElementsPerPolicy {
				break
			}

			// A rule without peers matches any peer, which counts as one.
			peers += max(len(r.Peers), 1)
			ports += len(r.Ports)
			elements += countPortElements(r.Ports)
			if len(r.Peers) == 0 {
				elements++
			}
			// An ipBlock needs one element for each of its prefixes. A label selector counts as one element.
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

// LargestPolicies returns the policies that use the most of the plan's budget, largest first. maxShare is what the
// first one uses, in elements. Call it after the first Update.
//
// It returns as many policies as must be removed for the plan to fit, and at least minCount. However, it never returns
// a policy with less than half the share of the largest.
func (p *Plan) LargestPolicies(minCount int) (largest []*model.NetworkPolicy, maxShare int) {
	sorted := slices.SortedFunc(maps.Values(p.policies), func(a, b *policy) int {
		return cmp.Or(b.budgetShare()-a.budgetShare(), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})

	// excess is how far all policies together are over the budget.
	excess := -MaxElements
	for _, pol := range sorted {
		excess += pol.budgetShare()
		maxShare = max(maxShare, pol.budgetShare())
	}

	for _, pol := range sorted {
		share := pol.budgetShare()
		tooSmall := share == 0 || 2*share < maxShare
		haveEnough := excess <= 0 && len(largest) >= minCount
		if tooSmall || haveEnough {
			break
		}
		largest = append(largest, pol.NetworkPolicy)
		excess -= share
	}
	return largest, maxShare
}
