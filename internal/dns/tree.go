package dns

import "hash/maphash"

// tree is one state of all names. It is immutable, so a reader that holds a tree sees one revision in all its look-ups.
type tree struct {
	zone      *zone
	names     index[*entry]
	addresses index[*address]
	revision  uint64
	complete  bool // false: what is not found may exist
}

func newTree(z *zone) *tree {
	return &tree{
		zone:      z,
		names:     index[*entry]{seed: maphash.MakeSeed()},
		addresses: index[*address]{seed: maphash.MakeSeed()},
	}
}

// edit is a change to a tree which is not yet published. It belongs to one goroutine.
type edit struct{ *tree }

func (t *tree) edit() edit {
	c := *t
	c.names.edits++
	c.addresses.edits++
	return edit{&c}
}
