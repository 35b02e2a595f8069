package table

import "slices"

// partitionFor returns the part whose rule for a path has the highest rank. Without any rule, it is the first part that may
// answer by a snippet.
func (h *Host) partitionFor(path string, value Variables) *Host {
	chosen := h.Partitions[0]
	best := (*Rule)(nil)
	for _, part := range h.Partitions {
		r := part.Rules.FirstMatch(path, value)
		if (r != nil && (best == nil || r.Rank.ComparePartitions(best.Rank) > 0)) ||
			(best == nil && chosen.ServerBlock == nil && part.ServerBlock != nil) {
			chosen = part
			best = r
		}
	}
	return chosen
}

// ComparePartitions compares the ranks of rules in different Parts. The first numbers count only if both have one.
func (r Rank) ComparePartitions(other Rank) int {
	if r[0] == 0 || other[0] == 0 {
		return slices.Compare(r[1:], other[1:])
	}
	return slices.Compare(r[:], other[:])
}
