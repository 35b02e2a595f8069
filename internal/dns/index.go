package dns

import (
	"hash/maphash"
	"iter"
	"slices"
)

const (
	rootBits   = 7
	branchBits = 6
	fanOut     = 1 << branchBits
)

// keyed is a pointer to a value that has its key in it.
type keyed interface {
	comparable
	key() string
}

// index is a hash table whose copies share their parts. An edit copies the path to the shards that it touches, a few
// hundred bytes for each. So a change costs the same at any size.
type index[V keyed] struct {
	seed       maphash.Seed
	branches   [1 << rootBits]*branch[V] // by the first bits of the hash of a key
	len        int
	generation uint64 // grows with every copy that may be changed
}

type branch[V keyed] struct {
	generation uint64            // that made it
	shards     [fanOut]*shard[V] // by the next bits
}

// shard is a small open-addressed hash table; the length is a power of two and at least a quarter is free.
type shard[V keyed] struct {
	generation uint64 // that made it
	slots      []slot[V]
	count      int
}

type slot[V keyed] struct {
	hash  uint64
	value V // nil: free
}

func (s slot[V]) isUsed() bool {
	var free V
	return s.value != free
}

// find returns the value of a key; nil if there is none.
func (x *index[V]) find(key []byte) (none V) {
	h := maphash.Bytes(x.seed, key)
	s := x.shardFor(h)
	if s == nil {
		return none
	}
	mask := len(s.slots) - 1
	for i := int(h) & mask; s.slots[i].isUsed(); i = (i + 1) & mask {
		if o := &s.slots[i]; o.hash == h && o.value.key() == string(key) {
			return o.value
		}
	}
	return none
}

// shardFor is where the values with a hash are, nil when there are none.
func (x *index[V]) shardFor(h uint64) *shard[V] {
	b := x.branches[h>>(64-rootBits)]
	if b == nil {
		return nil
	}
	return b.shards[h>>(64-rootBits-branchBits)%fanOut]
}

// values goes over the values in no order.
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
				for _, o := range s.slots {
					if o.isUsed() && !yield(o.value) {
						return
					}
				}
			}
		}
	}
}

// cloneForWrite makes a shard of an edit's own with room for one more.
func (s *shard[V]) cloneForWrite(generation uint64) *shard[V] {
	if s == nil {
		return &shard[V]{generation: generation, slots: make([]slot[V], 4)}
	}
	c := &shard[V]{generation: generation, slots: s.slots, count: s.count}
	c.growIfFull()
	if len(c.slots) == len(s.slots) {
		c.slots = slices.Clone(s.slots)
	}
	return c
}

// growIfFull doubles the table when one more value would leave less than a quarter free.
func (s *shard[V]) growIfFull() {
	if (s.count+1)*4 <= len(s.slots)*3 {
		return
	}
	old := s.slots
	s.slots = make([]slot[V], 2*len(old))
	for _, o := range old {
		if o.isUsed() {
			s.slots[s.slotIndex(o.hash, o.value.key())] = o
		}
	}
}

// slotIndex is the slot of a key, or the free one where it belongs.
func (s *shard[V]) slotIndex(h uint64, key string) int {
	mask := len(s.slots) - 1
	i := int(h) & mask
	for s.slots[i].isUsed() && (s.slots[i].hash != h || s.slots[i].value.key() != key) {
		i = (i + 1) & mask
	}
	return i
}

// removeAt empties slot i and moves up those behind it which would no longer be found.
func (s *shard[V]) removeAt(i int) {
	mask := len(s.slots) - 1
	s.count--
	for j := (i + 1) & mask; ; j = (j + 1) & mask {
		o := s.slots[j]
		if !o.isUsed() {
			break
		}
		if home := int(o.hash) & mask; (j-home)&mask >= (j-i)&mask {
			s.slots[i] = o
			i = j
		}
	}
	s.slots[i] = slot[V]{}
}

// writableShard is the shard of a hash, as a copy of this edit's own.
func (x *index[V]) writableShard(h uint64) *shard[V] {
	b := &x.branches[h>>(64-rootBits)]
	switch {
	case *b == nil:
		*b = &branch[V]{generation: x.generation}
	case (*b).generation != x.generation:
		c := **b
		c.generation = x.generation
		*b = &c
	}

	s := &(*b).shards[h>>(64-rootBits-branchBits)%fanOut]
	if *s == nil || (*s).generation != x.generation {
		*s = (*s).cloneForWrite(x.generation)
	} else {
		(*s).growIfFull()
	}
	return *s
}

// put sets the value of its key. Like delete, it is only for the index of an edit.
func (x *index[V]) put(v V) {
	h := maphash.String(x.seed, v.key())
	s := x.writableShard(h)
	i := s.slotIndex(h, v.key())
	if !s.slots[i].isUsed() {
		s.count++
		x.len++
	}
	s.slots[i] = slot[V]{h, v}
}

func (x *index[V]) delete(key string) {
	h := maphash.String(x.seed, key)
	s := x.writableShard(h)
	if i := s.slotIndex(h, key); s.slots[i].isUsed() {
		s.removeAt(i)
		x.len--
	}
	if s.count > 0 {
		return
	}

	// Empty shards are small, but each would keep a whole page of the heap.
	b := &x.branches[h>>(64-rootBits)]
	(*b).shards[h>>(64-rootBits-branchBits)%fanOut] = nil
	if (*b).shards == [fanOut]*shard[V]{} {
		*b = nil
	}
}
