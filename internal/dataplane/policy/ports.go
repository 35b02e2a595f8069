package policy

import (
	"iter"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// pageSize is the number of ports behind an element of Page.
const pageSize = 256

// span is a range of ports, with their protocol in the third byte.
type span struct{ first, last uint32 }

func portNumber(p model.Protocol, port uint16) uint32 { return uint32(p)<<16 | uint32(port) }

// ports are sorted and apart after merged.
type ports []span

func allPorts() ports { return ports{{0, 1<<24 - 1}} }

// with adds the ports of a rule.
func (all ports) with(rule []model.PolicyPort, server *netpol.Pod) ports {
	if len(rule) == 0 {
		return append(all, allPorts()...)
	}
	for _, p := range rule {
		for _, r := range netpol.ResolvePort(p, server) {
			all = append(all, span{portNumber(r.Protocol, r.First), portNumber(r.Protocol, r.Last)})
		}
	}
	return all
}

func (all ports) merged() (out ports) {
	slices.SortFunc(all, func(a, b span) int { return int(a.first) - int(b.first) })
	for _, s := range all {
		if n := len(out) - 1; n >= 0 && s.first <= out[n].last+1 {
			out[n].last = max(out[n].last, s.last)
		} else {
			out = append(out, s)
		}
	}
	return out
}

// and returns the ports that are in both.
func (all ports) and(other ports) (out ports) {
	for len(all) > 0 && len(other) > 0 {
		if s := (span{max(all[0].first, other[0].first), min(all[0].last, other[0].last)}); s.first <= s.last {
			out = append(out, s)
		}
		if all[0].last < other[0].last {
			all = all[1:]
		} else {
			other = other[1:]
		}
	}
	return out
}

func (all ports) has(number uint32) bool {
	return slices.ContainsFunc(all, func(s span) bool { return s.first <= number && number <= s.last })
}

// elements yields the elements of the list with an id.
func (all ports) elements(id uint32) iter.Seq[Element] {
	return func(yield func(Element) bool) {
		if slices.Equal(all, allPorts()) {
			return
		}

		for _, s := range all {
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

// countPorts returns the number of elements for the numbers in a rule.
func countPorts(rule []model.PolicyPort) (n int) {
	for range ports(nil).with(rule, nil).merged().elements(0) {
		n++
	}
	return n
}
