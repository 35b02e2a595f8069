package dns

import (
	"hash/maphash"
	"iter"
	"slices"
)

const (
	rootBits        = 7 // hash bits that select a branch
	branchBits      = 6 // hash bits that select a shard within the branch
	shardsPerBranch = 1 << branchBits
)

// keyed is the constraint for the values of an index: pointers to structs that contain their own key.
type keyed interface {
	comparable
	key() string
}

// index is a copy-on-write hash table with three levels: root, branches and shards. An edit copies only the branches
// and shards that it modifies, a few hundred bytes each, so the cost of a change does not depend on the size of the
// table.
type index[V keyed] struct {
	seed       maphash.Seed
	branches   [1 << rootBits]*branch[V] // indexed by branchIndex
	len        int
	generation uint64 // incremented for each edit; older branches and shards must be copied before a write
}

// branch is the middle level of an index.
type branch[V keyed] struct {
	generation uint64                     // generation of the edit that created the branch
	shards     [shardsPerBranch]*shard[V] // indexed by shardIndex
}

// shard is a small hash table with linear probing. The number of slots is a power of two, and at least a quarter of
// them are free.
type shard[V keyed] struct {
	generation uint64 // generation of the edit that created the shard
	slots      []slot[V]
	count      int // number of used slots
}

type slot[V keyed] struct {
	hash  uint64
	value V // nil if the slot is free
}

// branchIndex selects a branch by the top bits of a hash.
func branchIndex(hash uint64) uint64 { return hash >> (64 - rootBits) }

// shardIndex selects a shard by the bits of a hash that follow those of branchIndex.
func shardIndex(hash uint64) uint64 { return (hash >> (64 - rootBits - branchBits)) % shardsPerBranch }

func (s slot[V]) isUsed() bool {
	var free V
	return s.value != free
}

// find returns the value stored under key, or nil if there is none.
func (x *index[V]) find(key []byte) V {
	var none V
	hash := maphash.Bytes(x.seed, key)
	s := x.shardFor(hash)
	if s == nil {
		return none
	}

	// Probe linearly until a free slot. The number of slots is a power of two, so the mask wraps the index around.
	mask := len(s.slots) - 1
	for i := int(hash) & mask; s.slots[i].isUsed(); i = (i + 1) & mask {
		candidate := &s.slots[i]
		if candidate.hash == hash && candidate.value.key() == string(key) {
			return candidate.value
		}
	}
	return none
}

// shardFor returns the shard that a hash belongs to, or nil if that shard is empty.
func (x *index[V]) shardFor(hash uint64) *shard[V] {
	b := x.branches[branchIndex(hash)]
	if b == nil {
		return nil
	}
	return b.shards[shardIndex(hash)]
}

// values iterates over all values in no particular order.
func (x *index[V]) values() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, b := range x.branches {
			if b == nil {
				continue
			}
			for _, s := range b.shards {
				if s == nil {
					continue
				}
				for _, slot := range s.slots {
					if slot.isUsed() && !yield(slot.value) {
						return
					}
				}
			}
		}
	}
}

// cloneForWrite returns a copy of s that belongs to the given generation and has room for one more value. If s is nil,
// it returns an empty shard.
func (s *shard[V]) cloneForWrite(generation uint64) *shard[V] {
	if s == nil {
		return &shard[V]{generation: generation, slots: make([]slot[V], 4)}
	}

	clone := &shard[V]{generation: generation, slots: s.slots, count: s.count}
	clone.growIfFull()
	if len(clone.slots) == len(s.slots) { // growIfFull did not reallocate, so clone still shares its slots with s
		clone.slots = slices.Clone(s.slots)
	}
	return clone
}

// growIfFull doubles the number of slots if one more value would leave less than a quarter of them free.
func (s *shard[V]) growIfFull() {
	if (s.count+1)*4 <= len(s.slots)*3 {
		return
	}

	oldSlots := s.slots
	s.slots = make([]slot[V], 2*len(oldSlots))
	for _, old := range oldSlots {
		if old.isUsed() {
			i := s.slotIndex(old.hash, old.value.key())
			s.slots[i] = old
		}
	}
}

// slotIndex returns the index of the slot that holds key, or of the free slot where key would be inserted.
func (s *shard[V]) slotIndex(hash uint64, key string) int {
	mask := len(s.slots) - 1
	i := int(hash) & mask
	for s.slots[i].isUsed() && (s.slots[i].hash != hash || s.slots[i].value.key() != key) {
		i = (i + 1) & mask
	}
	return i
}

// removeAt frees a slot. Linear probing stops at a free slot, so later values that would become unreachable are shifted
// back into the gap.
func (s *shard[V]) removeAt(gap int) {
	mask := len(s.slots) - 1
	for i := (gap + 1) & mask; s.slots[i].isUsed(); i = (i + 1) & mask {
		// A lookup of this value starts at slot home and walks to slot i. If that walk passes the gap, move the value there.
		home := int(s.slots[i].hash) & mask
		probeCrossesGap := (i-home)&mask >= (i-gap)&mask
		if probeCrossesGap {
			s.slots[gap] = s.slots[i]
			gap = i
		}
	}

	s.slots[gap] = slot[V]{}
	s.count--
}

// writableShard returns the shard for a hash, with room for one more value. It first copies the branch and the shard if
// they are still shared with an older generation.
func (x *index[V]) writableShard(hash uint64) *shard[V] {
	b := x.branches[branchIndex(hash)]
	switch {
	case b == nil:
		b = &branch[V]{generation: x.generation}
	case b.generation != x.generation:
		b = &branch[V]{generation: x.generation, shards: b.shards}
	}
	x.branches[branchIndex(hash)] = b

	s := b.shards[shardIndex(hash)]
	if s != nil && s.generation == x.generation {
		s.growIfFull()
		return s
	}

	s = s.cloneForWrite(x.generation)
	b.shards[shardIndex(hash)] = s
	return s
}

// put stores a value under its key, replacing any previous value. Only the index of a treeEdit may be modified.
func (x *index[V]) put(value V) {
	hash := maphash.String(x.seed, value.key())
	s := x.writableShard(hash)
	i := s.slotIndex(hash, value.key())
	if !s.slots[i].isUsed() {
		s.count++
		x.len++
	}
	s.slots[i] = slot[V]{hash: hash, value: value}
}

// delete removes the value stored under key, if any. Only the index of a treeEdit may be modified.
func (x *index[V]) delete(key string) {
	hash := maphash.String(x.seed, key)
	s := x.writableShard(hash)
	if i := s.slotIndex(hash, key); s.slots[i].isUsed() {
		s.removeAt(i)
		x.len--
	}
	if s.count > 0 {
		return
	}

	// Free the empty shard, and its branch if that is empty too. Even a small object can keep a whole heap page in use.
	b := x.branches[branchIndex(hash)]
	b.shards[shardIndex(hash)] = nil
	if b.shards == [shardsPerBranch]*shard[V]{} {
		x.branches[branchIndex(hash)] = nil
	}
}
