package dns

import "hash/maphash"

// tree is one state of all names. It is immutable, so a reader that holds a tree sees one revision in all its look-ups.
type tree struct {
	zone      *zone
	names     index[*nameEntry]
	addresses index[*addrEntry]
	revision  uint64
	complete  bool // false: what is not found may exist
}

func newTree(z *zone) *tree {
	return &tree{
		zone:      z,
		names:     index[*nameEntry]{seed: maphash.MakeSeed()},
		addresses: index[*addrEntry]{seed: maphash.MakeSeed()},
	}
}

// treeEdit is a change to a tree which is not yet published. It belongs to one goroutine.
type treeEdit struct{ *tree }

func (t *tree) startEdit() treeEdit {
	c := *t
	c.names.generation++
	c.addresses.generation++
	return treeEdit{&c}
}
