package table

import (
	"hash/maphash"
	"iter"
	"slices"
)

// Map is an immutable hash map for the lookups that every request needs. With thousands of keys, it is several times
// faster than model.OrderedMap. Set and Delete copy only the nodes on the path to their key. The zero value is empty.
type Map[K comparable, V any] struct {
	root *trieNode[K, V]
	seed maphash.Seed // random, so that an attacker cannot choose keys whose hashes collide
}

// trieNode is either a leaf with entries, or an inner node whose children are indexed by the next trieBits bits of the
// hash.
type trieNode[K comparable, V any] struct {
	children *[trieWidth]*trieNode[K, V]
	entries  []trieEntry[K, V]
}

type trieEntry[K comparable, V any] struct {
	hash  uint64
	key   K
	value V
}

const (
	trieBits       = 4 // hash bits consumed per level
	trieWidth      = 1 << trieBits
	maxLeafEntries = 8 // a leaf with more entries is split
)

// Empty reports whether the map has no keys.
func (m Map[K, V]) Empty() bool { return m.root == nil }

// Get returns the value of key, and whether the key is present.
func (m Map[K, V]) Get(key K) (v V, ok bool) {
	if m.root == nil {
		return v, false
	}

	hash := maphash.Comparable(m.seed, key)
	n := m.root
	// Descend to a leaf. Each level uses the next trieBits bits of the hash to choose a child.
	for hashBits := hash; n.children != nil; hashBits >>= trieBits {
		n = n.children[hashBits%trieWidth]
		if n == nil {
			return v, false
		}
	}

	for i := range n.entries {
		if e := &n.entries[i]; e.hash == hash && e.key == key {
			return e.value, true
		}
	}
	return v, false
}

// Set returns a copy of the map in which key has the given value.
func (m Map[K, V]) Set(key K, value V) Map[K, V] {
	if m.root == nil {
		m.seed = maphash.MakeSeed()
	}
	hash := maphash.Comparable(m.seed, key)
	m.root = m.root.replaceEntry(hash, 0, key, trieEntry[K, V]{hash, key, value})
	return m
}

// Delete returns a copy of the map without key.
func (m Map[K, V]) Delete(key K) Map[K, V] {
	if m.root != nil {
		m.root = m.root.replaceEntry(maphash.Comparable(m.seed, key), 0, key)
	}
	return m
}

// Values iterates over the values in unspecified order.
func (m Map[K, V]) Values() iter.Seq[V] {
	return func(yield func(V) bool) { m.root.walk(yield) }
}

// replaceEntry returns a copy of n in which the entry for key is replaced, or removed if no replacement is given. shift
// is the number of hash bits consumed on the path to n. An empty node is represented by nil.
func (n *trieNode[K, V]) replaceEntry(hash uint64, shift int, key K, replacement ...trieEntry[K, V]) *trieNode[K, V] {
	if n == nil {
		return newTrie(slices.Clone(replacement), shift)
	}
	// In a leaf, drop the old entry and add the replacement. newTrie splits the leaf if it gets too large.
	if n.children == nil {
		others := slices.DeleteFunc(slices.Clone(n.entries), func(e trieEntry[K, V]) bool { return e.key == key })
		return newTrie(slices.Concat(others, replacement), shift)
	}

	// In an inner node, copy the array of children, and replace the child on the path to key.
	children := *n.children
	slot := (hash >> shift) % trieWidth
	children[slot] = children[slot].replaceEntry(hash, shift+trieBits, key, replacement...)
	if children == [trieWidth]*trieNode[K, V]{} {
		return nil
	}
	return &trieNode[K, V]{children: &children}
}

// newTrie builds a node for entries whose hashes have the same lowest shift bits.
func newTrie[K comparable, V any](entries []trieEntry[K, V], shift int) *trieNode[K, V] {
	switch {
	case len(entries) == 0:
		return nil
	case len(entries) <= maxLeafEntries || shift >= 64:
		return &trieNode[K, V]{entries: entries}
	}

	n := &trieNode[K, V]{children: new([trieWidth]*trieNode[K, V])}
	for _, e := range entries {
		slot := (e.hash >> shift) % trieWidth
		n.children[slot] = n.children[slot].replaceEntry(e.hash, shift+trieBits, e.key, e)
	}
	return n
}

// walk calls yield for every value below n. It stops and returns false as soon as yield returns false.
func (n *trieNode[K, V]) walk(yield func(V) bool) bool {
	if n == nil {
		return true
	}

	if n.children != nil {
		for _, child := range n.children {
			if !child.walk(yield) {
				return false
			}
		}
		return true
	}

	for _, e := range n.entries {
		if !yield(e.value) {
			return false
		}
	}
	return true
}
