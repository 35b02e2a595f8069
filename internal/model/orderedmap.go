package model

import (
	"hash/maphash"
	"iter"
)

// OrderedMap is an immutable sorted map. Set and Delete return a new version, which copies only the path to the changed
// key and shares all other nodes. Diff skips shared subtrees, so its cost is proportional to the difference between two
// versions.
//
// The map is a treap whose priorities are hashes of the keys. Maps with the same keys therefore have the same shape,
// regardless of the insertion order.
type OrderedMap[K, V comparable] struct {
	root    *treapNode[K, V]
	size    int
	compare func(a, b K) int
}

// NewOrderedMap returns an empty map whose keys are ordered by compare.
func NewOrderedMap[K, V comparable](compare func(a, b K) int) OrderedMap[K, V] {
	return OrderedMap[K, V]{compare: compare}
}

// prioritySeed seeds the hashes that become node priorities. It is random for each process, so that an attacker cannot
// choose names that unbalance the treaps. All maps in a process share it.
var prioritySeed = maphash.MakeSeed()

type treapNode[K, V comparable] struct {
	key         K
	value       V
	priority    uint64
	left, right *treapNode[K, V]
}

// Len returns the number of keys.
func (m OrderedMap[K, V]) Len() int { return m.size }

// Get returns the value for key, and reports whether the key is present.
func (m OrderedMap[K, V]) Get(key K) (value V, ok bool) {
	for n := m.root; n != nil; {
		order := m.compare(key, n.key)
		switch {
		case order == 0:
			return n.value, true
		case order < 0:
			n = n.left
		default:
			n = n.right
		}
	}
	return value, false
}

// Set returns a version of the map in which key has the given value.
func (m OrderedMap[K, V]) Set(key K, value V) OrderedMap[K, V] {
	old, exists := m.Get(key)
	if exists && old == value {
		return m
	}

	if !exists {
		m.size++
	}
	priority := maphash.Comparable(prioritySeed, key)
	m.root = m.insertNode(m.root, key, value, priority)
	return m
}

// insertNode returns a copy of the subtree n in which key has the given value.
func (m OrderedMap[K, V]) insertNode(n *treapNode[K, V], key K, value V, priority uint64) *treapNode[K, V] {
	if n == nil {
		return &treapNode[K, V]{key: key, value: value, priority: priority}
	}

	order := m.compare(key, n.key)
	if order == 0 {
		clone := *n
		clone.value = value
		return &clone
	}

	// The new key belongs above n, so it becomes the root of this subtree, with the old keys on either side.
	if hasPriorityOver(priority, key, n, m.compare) {
		left, right := m.splitTree(n, key)
		return &treapNode[K, V]{key: key, value: value, priority: priority, left: left, right: right}
	}

	// Otherwise, insert it further down, and copy n because its child changes.
	clone := *n
	if order < 0 {
		clone.left = m.insertNode(n.left, key, value, priority)
	} else {
		clone.right = m.insertNode(n.right, key, value, priority)
	}
	return &clone
}

// hasPriorityOver reports whether an entry with the given priority and key belongs above node n in the treap. The
// higher priority wins, and the smaller key breaks a tie.
func hasPriorityOver[K, V comparable](priority uint64, key K, n *treapNode[K, V], compare func(a, b K) int) bool {
	if priority != n.priority {
		return priority > n.priority
	}
	return compare(key, n.key) < 0
}

// splitTree divides the subtree n into the keys up to key and the keys after it. It does not modify n.
func (m OrderedMap[K, V]) splitTree(n *treapNode[K, V], key K) (left, right *treapNode[K, V]) {
	if n == nil {
		return nil, nil
	}

	// n goes to one side with one of its subtrees. The other subtree may have keys for both sides, so split it too.
	clone := *n
	if m.compare(key, n.key) < 0 {
		left, clone.left = m.splitTree(n.left, key)
		return left, &clone
	}
	clone.right, right = m.splitTree(n.right, key)
	return &clone, right
}

// Delete returns a version of the map without key.
func (m OrderedMap[K, V]) Delete(key K) OrderedMap[K, V] {
	if _, ok := m.Get(key); !ok {
		return m
	}
	m.root = m.removeNode(m.root, key)
	m.size--
	return m
}

// removeNode returns a copy of the subtree n without key, which must be present.
func (m OrderedMap[K, V]) removeNode(n *treapNode[K, V], key K) *treapNode[K, V] {
	order := m.compare(key, n.key)
	if order == 0 {
		return m.joinTrees(n.left, n.right)
	}

	clone := *n
	if order < 0 {
		clone.left = m.removeNode(n.left, key)
	} else {
		clone.right = m.removeNode(n.right, key)
	}
	return &clone
}

// joinTrees merges two subtrees without modifying them. All keys in left must sort before all keys in right.
func (m OrderedMap[K, V]) joinTrees(left, right *treapNode[K, V]) *treapNode[K, V] {
	switch {
	case left == nil:
		return right
	case right == nil:
		return left
	// The root with the higher priority stays on top, and the other tree is merged into its inner subtree.
	case hasPriorityOver(left.priority, left.key, right, m.compare):
		clone := *left
		clone.right = m.joinTrees(left.right, right)
		return &clone
	default:
		clone := *right
		clone.left = m.joinTrees(left, right.left)
		return &clone
	}
}

// All iterates over all entries in key order.
func (m OrderedMap[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { m.root.walk(yield) }
}

// From iterates in key order over the entries from the key first onwards. It does not visit the earlier entries.
func (m OrderedMap[K, V]) From(first K) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { m.root.walkFrom(first, m.compare, yield) }
}

// Values iterates over the values in key order.
func (m OrderedMap[K, V]) Values() iter.Seq[V] {
	return func(yield func(V) bool) {
		m.root.walk(func(_ K, value V) bool { return yield(value) })
	}
}

// walk calls yield for each entry of the subtree in key order. It stops and returns false as soon as yield does.
func (n *treapNode[K, V]) walk(yield func(K, V) bool) bool {
	return n == nil || (n.left.walk(yield) && yield(n.key, n.value) && n.right.walk(yield))
}

// walkFrom is like walk, but starts at the key first.
func (n *treapNode[K, V]) walkFrom(first K, compare func(a, b K) int, yield func(K, V) bool) bool {
	if n == nil {
		return true
	}
	if compare(n.key, first) < 0 {
		return n.right.walkFrom(first, compare, yield)
	}
	return n.left.walkFrom(first, compare, yield) && yield(n.key, n.value) && n.right.walk(yield)
}

// Diff calls changed, in key order, for every key whose value differs between older and m. It passes the zero V for a
// key that is absent from one of the two.
func (m OrderedMap[K, V]) Diff(older OrderedMap[K, V], changed func(k K, old, new V)) {
	m.diffTrees(older.root, m.root, changed)
}

// diffTrees calls changed, in key order, for every key that differs between two subtrees of the same key range.
//
// The shape of a treap depends only on its keys. If the two roots have different keys, the one with the higher priority
// is therefore missing from the other tree, or it would be the root there too. diffTrees reports that key, and splits
// the other tree around it to compare the two sides.
func (m OrderedMap[K, V]) diffTrees(from, to *treapNode[K, V], changed func(k K, old, new V)) {
	if from == to {
		return // the subtree is shared, so nothing in it has changed
	}

	var zero V
	switch {
	case from == nil:
		to.walk(func(key K, added V) bool {
			changed(key, zero, added)
			return true
		})

	case to == nil:
		from.walk(func(key K, deleted V) bool {
			changed(key, deleted, zero)
			return true
		})

	case m.compare(from.key, to.key) == 0:
		m.diffTrees(from.left, to.left, changed)
		if from.value != to.value {
			changed(to.key, from.value, to.value)
		}
		m.diffTrees(from.right, to.right, changed)

	case hasPriorityOver(from.priority, from.key, to, m.compare): // from.key was deleted
		left, right := m.splitTree(to, from.key)
		m.diffTrees(from.left, left, changed)
		changed(from.key, from.value, zero)
		m.diffTrees(from.right, right, changed)

	default: // to.key was added
		left, right := m.splitTree(from, to.key)
		m.diffTrees(left, to.left, changed)
		changed(to.key, zero, to.value)
		m.diffTrees(right, to.right, changed)
	}
}
