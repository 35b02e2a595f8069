package policy

import (
	"iter"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// pageSize is the number of ports behind an element of Page.
const pageSize = 256

// portRange is a range of ports, with their protocol in the third byte.
type portRange struct{ first, last uint32 }

func portKey(p model.Protocol, port uint16) uint32 { return uint32(p)<<16 | uint32(port) }

// portList are sorted and apart after merged.
type portList []portRange

func allPorts() portList { return portList{{0, 1<<24 - 1}} }

// appendRulePorts adds the ports of a rule.
func (ps portList) appendRulePorts(ports []model.PolicyPort, server *netpol.Pod) portList {
	if len(ports) == 0 {
		return append(ps, allPorts()...)
	}
	for _, p := range ports {
		for _, r := range netpol.ResolvePort(p, server) {
			ps = append(ps, portRange{portKey(r.Protocol, r.First), portKey(r.Protocol, r.Last)})
		}
	}
	return ps
}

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

// intersect returns the ports that are in both.
func (ps portList) intersect(other portList) (common portList) {
	for len(ps) > 0 && len(other) > 0 {
		if s := (portRange{max(ps[0].first, other[0].first), min(ps[0].last, other[0].last)}); s.first <= s.last {
			common = append(common, s)
		}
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

// elements yields the elements of the list with an id.
func (ps portList) elements(id uint32) iter.Seq[Element] {
	return func(yield func(Element) bool) {
		if slices.Equal(ps, allPorts()) {
			return
		}

		for _, s := range ps {
			for n := s.first; n <= s.last; n++ {
				e := Element{Set: SetPort, Key: [2]uint32{id, n}}
				if n%pageSize == 0 && n+pageSize-1 <= s.last {
					e.Set = SetPortPage
					n = n + pageSize - 1
				}
				if !yield(e) {
					return
				}
			}
		}
	}
}

// countPortElements returns the number of elements for the numbers in a rule.
func countPortElements(ports []model.PolicyPort) (n int) {
	for range portList(nil).appendRulePorts(ports, nil).sortAndMerge().elements(0) {
		n++
	}
	return n
}
