package table

import "slices"

// selectPartition returns the partition that belongs to namespace. If there is none, it chooses one by the request's
// normalized path. If the request has unsafe escapes, it uses path instead, which may be an alternative form.
func (h *Host) selectPartition(namespace string, req *Request, path string, vars Variables) *Host {
	for _, partition := range h.Partitions {
		if partition.OwnerNamespace == namespace {
			return partition
		}
	}

	if req.Path.HasUnsafeEscapes {
		return h.partitionFor(path, vars)
	}
	return h.partitionFor(req.Path.Normalized, vars)
}

// partitionFor returns the partition whose rule for path has the highest rank. If no rule matches, it prefers the first
// partition with a server snippet, which may still answer the request.
func (h *Host) partitionFor(path string, vars Variables) *Host {
	chosen := h.Partitions[0]
	var best *Rule
	for _, partition := range h.Partitions {
		rule := partition.Rules.FirstMatch(path, vars)
		outranksBest := rule != nil && (best == nil || rule.Rank.ComparePartitions(best.Rank) > 0)
		isFirstWithSnippet := best == nil && chosen.ServerBlock == nil && partition.ServerBlock != nil
		if outranksBest || isFirstWithSnippet {
			chosen = partition
			best = rule
		}
	}
	return chosen
}

// ComparePartitions compares the ranks of two rules from different partitions of a host. The first element counts only
// if it is non-zero in both ranks.
func (r Rank) ComparePartitions(other Rank) int {
	if r[0] == 0 || other[0] == 0 {
		return slices.Compare(r[1:], other[1:])
	}
	return slices.Compare(r[:], other[:])
}
