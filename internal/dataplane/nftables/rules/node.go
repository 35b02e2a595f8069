//go:build linux

package rules

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// NodeElements returns the complete contents of each of the NodeSets.
func (f *Family) NodeElements(plan nftables.NodePlan, serviceCIDRs []netip.Prefix) map[SetName][]nfnl.Element {
	inside := appendPaddedUint32(nil, uint32(model.Inside))
	outside := appendPaddedUint32(nil, uint32(model.Outside))
	sourceScopes := []nfnl.Element{{CatchAll: true, Data: outside}}
	sourceScopes = append(sourceScopes, f.intervalElements(plan.InsideCIDRs, inside)...)

	// A packet is Outside only if both its source address and its interface are Outside. The key for that case is two zero
	// words, the same bytes as the variable outside.
	return map[SetName][]nfnl.Element{
		SourceScopeMap:    sourceScopes,
		InterfaceScopeMap: interfaceScopeElements(plan.PodInterfaces),
		NodeAddrMap:       f.nodeAddrElements(plan),
		CombinedScopeMap:  {{CatchAll: true, Data: inside}, {Key: outside, Data: outside}},
		ServiceCIDRSet:    f.intervalElements(serviceCIDRs, nil),
		NodePortAddrSet:   f.intervalElements(plan.NodePortCIDRs, nil),
		ClusterSourceSet:  f.intervalElements(plan.ClusterSourceCIDRs, nil),
	}
}

// nodeAddrElements returns the elements of NodeAddrMap. There are none if the node has no address of this family.
func (f *Family) nodeAddrElements(plan nftables.NodePlan) []nfnl.Element {
	source := plan.NodeIPv4
	if f.Is6 {
		source = plan.NodeIPv6
	}
	if !source.IsValid() {
		return nil
	}

	addr := f.appendAddr(nil, source)
	elements := []nfnl.Element{{Key: appendUint32(nil, keyNodeAddr), Data: addr}}
	if plan.SNATInsideToNodeIP {
		elements = append(elements, nfnl.Element{Key: appendUint32(nil, keyInsideSNATAddr), Data: addr})
	}
	return elements
}

// interfaceScopeElements returns the elements of InterfaceScopeMap. The scope is Inside for pod interfaces, and for the
// empty interface name, which packets have if they start on the node.
func interfaceScopeElements(pods model.InterfaceMatcher) []nfnl.Element {
	elements := []nfnl.Element{{CatchAll: true, Data: appendUint32(nil, uint32(model.Outside))}}

	// addInside marks the interfaces that start with the first lastIndex+1 bytes of name as Inside. The set stores ranges,
	// so the prefix "veth" becomes the range from "veth" to "veti".
	addInside := func(name string, lastIndex int) {
		end := nfnl.InterfaceName(name)
		end[lastIndex]++
		elements = append(elements,
			nfnl.Element{Key: nfnl.InterfaceName(name), Data: appendUint32(nil, uint32(model.Inside))},
			nfnl.Element{Key: end, IntervalEnd: true},
		)
	}

	addInside("", nfnl.InterfaceNameSize-1)
	switch {
	case pods.Name == "": // pods are not recognized by their interface
	case pods.MatchPrefix:
		addInside(pods.Name, len(pods.Name)-1)
	default:
		addInside(pods.Name, nfnl.InterfaceNameSize-1)
	}
	return elements
}

// intervalElements converts the prefixes of this family into the elements of an interval set. Each range becomes two
// elements: its first address, which carries data, and the first address after it.
func (f *Family) intervalElements(prefixes []netip.Prefix, data []byte) []nfnl.Element {
	var ranges []addrRange
	for _, prefix := range prefixes {
		if prefix.Addr().Is6() == f.Is6 {
			first, last := prefixBounds(prefix)
			ranges = append(ranges, addrRange{start: first, end: last.Next()})
		}
	}

	var elements []nfnl.Element
	for _, r := range mergeRanges(ranges) {
		elements = append(elements, nfnl.Element{Key: f.appendAddr(nil, r.start), Data: data})
		if r.end.IsValid() {
			elements = append(elements, nfnl.Element{Key: f.appendAddr(nil, r.end), IntervalEnd: true})
		}
	}
	return elements
}

// addrRange is a half-open range of addresses. end is invalid if the range includes the family's highest address.
type addrRange struct{ start, end netip.Addr }

// mergeRanges sorts ranges and joins those that overlap or touch, because the kernel rejects an interval set that has
// the same address twice.
func mergeRanges(ranges []addrRange) []addrRange {
	slices.SortFunc(ranges, func(a, b addrRange) int { return a.start.Compare(b.start) })

	var merged []addrRange
	for _, next := range ranges {
		if len(merged) == 0 {
			merged = append(merged, next)
			continue
		}

		last := &merged[len(merged)-1]
		switch {
		case !last.end.IsValid(): // last already covers all higher addresses
		case next.start.Compare(last.end) > 0: // there is a gap, so start a new range
			merged = append(merged, next)
		case !next.end.IsValid() || next.end.Compare(last.end) > 0: // next reaches further than last
			last.end = next.end
		}
	}
	return merged
}
