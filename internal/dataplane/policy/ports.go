package policy

import (
	"iter"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// portsPerPage is the number of consecutive ports that one element of PortPageSet covers.
const portsPerPage = 256

// portRange is an inclusive range of ports. Both ends are encoded with portKey.
type portRange struct{ first, last uint32 }

// portKey combines a protocol and a port into one number that sorts by protocol first.
func portKey(p model.Protocol, port uint16) uint32 { return uint32(p)<<16 | uint32(port) }

// portList is a list of port ranges. After sortAndMerge, the ranges are sorted and disjoint.
type portList []portRange

func allPorts() portList { return portList{{first: 0, last: 1<<24 - 1}} }

// appendRulePorts appends the ports that a policy rule allows. It looks up named ports in namedPortPod. A rule without
// ports allows all ports.
func (ps portList) appendRulePorts(ports []model.PolicyPort, namedPortPod *netpol.Pod) portList {
	if len(ports) == 0 {
		return append(ps, allPorts()...)
	}
	for _, p := range ports {
		for _, r := range netpol.ResolvePort(p, namedPortPod) {
			ps = append(ps, portRange{first: portKey(r.Protocol, r.First), last: portKey(r.Protocol, r.Last)})
		}
	}
	return ps
}

// sortAndMerge sorts ps in place, and returns a new list in which overlapping and adjacent ranges are merged.
func (ps portList) sortAndMerge() (merged portList) {
	slices.SortFunc(ps, func(a, b portRange) int { return int(a.first) - int(b.first) })
	for _, s := range ps {
		if n := len(merged) - 1; n >= 0 && s.first <= merged[n].last+1 {
			merged[n].last = max(merged[n].last, s.last)
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}

// intersect returns the ports that are in both lists. Both must be sorted and merged.
func (ps portList) intersect(other portList) (common portList) {
	for len(ps) > 0 && len(other) > 0 {
		overlap := portRange{first: max(ps[0].first, other[0].first), last: min(ps[0].last, other[0].last)}
		if overlap.first <= overlap.last {
			common = append(common, overlap)
		}

		// Drop the range that ends first, because it cannot overlap any later range.
		if ps[0].last < other[0].last {
			ps = ps[1:]
		} else {
			other = other[1:]
		}
	}
	return common
}

func (ps portList) contains(key uint32) bool {
	return slices.ContainsFunc(ps, func(s portRange) bool { return s.first <= key && key <= s.last })
}

// elements yields the nftables elements of the port list with the given ID. Each complete block of 256 ports takes one
// element, and every other port takes one of its own. The list of all ports needs no elements.
func (ps portList) elements(id uint32) iter.Seq[Element] {
	return func(yield func(Element) bool) {
		if slices.Equal(ps, allPorts()) {
			return
		}

		for _, s := range ps {
			for n := s.first; n <= s.last; n++ {
				e := Element{Set: PortSet, Key: [2]uint32{id, n}}
				// If the range contains the whole block of 256 ports that starts at n, one element covers that block.
				if n%portsPerPage == 0 && n+portsPerPage-1 <= s.last {
					e.Set = PortPageSet
					n += portsPerPage - 1
				}
				if !yield(e) {
					return
				}
			}
		}
	}
}

// countPortElements returns the number of set elements needed for the numeric ports of a rule. Named ports are not
// counted.
func countPortElements(ports []model.PolicyPort) (n int) {
	list := portList(nil).appendRulePorts(ports, nil).sortAndMerge()
	for range list.elements(0) {
		n++
	}
	return n
}
