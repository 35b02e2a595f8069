package table

import "slices"

// selectPartition returns the rules of one of the namespaces that share the host. It uses namespace if that has rules
// here, and otherwise the namespace that best matches the request's normalized path. Only if the request contains an
// escaped backslash or control character is path matched instead.
func (h *Host) selectPartition(namespace string, req *Request, path string, vars Variables) *Host {
	if partition := h.partitionOf(namespace); partition != nil {
		return partition
	}

	if req.Path.HasUnsafeEscapes {
		return h.partitionFor(req, path, vars)
	}
	return h.partitionFor(req, req.Path.Normalized, vars)
}

// partitionOf returns the rules of a namespace, or nil if the host is not shared or has none of that namespace.
func (h *Host) partitionOf(namespace string) *Host {
	for _, partition := range h.NamespacePartitions {
		if partition.OwnerNamespace == namespace {
			return partition
		}
	}
	return nil
}

// partitionFor returns the rules of the namespace that has the best match for path. If no rule matches, it prefers the
// first namespace with a server snippet, which may still answer the request.
func (h *Host) partitionFor(req *Request, path string, vars Variables) *Host {
	chosen := h.NamespacePartitions[0]
	var best *Rule
	for _, partition := range h.NamespacePartitions {
		if partition.Rules.costs.exceeds(req, path, vars) {
			continue // one namespace's expressions must not reject the requests of the others
		}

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

// ComparePartitions compares the ranks of two rules from different namespaces of a host. Element 0 orders regular
// expression paths as ingress-nginx does, and is ignored unless both rules have it.
func (r Rank) ComparePartitions(other Rank) int {
	if r[0] == 0 || other[0] == 0 {
		return slices.Compare(r[1:], other[1:])
	}
	return slices.Compare(r[:], other[:])
}
