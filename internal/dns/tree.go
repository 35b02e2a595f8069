package dns

import "hash/maphash"

// tree holds all names and addresses at one revision. It is immutable, so all lookups in the same tree are consistent.
type tree struct {
	zone      *zone
	names     index[*nameEntry]
	addresses index[*addrEntry]
	revision  uint64
	isSynced  bool // false until the initial sync has finished, so names may still be missing

	namespaceInitials initialSet // includes deleted namespaces
}

func newTree(z *zone) *tree {
	return &tree{
		zone:      z,
		names:     index[*nameEntry]{seed: maphash.MakeSeed()},
		addresses: index[*addrEntry]{seed: maphash.MakeSeed()},
	}
}

// treeEdit is a writable copy of a tree that is not published yet. It is not safe for concurrent use.
type treeEdit struct{ *tree }

// startEdit returns a writable copy of t. The copy shares its contents with t until they are modified.
func (t *tree) startEdit() treeEdit {
	clone := *t
	clone.names.generation++
	clone.addresses.generation++
	return treeEdit{tree: &clone}
}
