package model

import (
	"hash/maphash"
	"iter"
)

// OrderedMap is a persistent ordered map: a treap whose priorities are hashes of the keys, so that maps with the same
// keys have the same shape, whatever the order of insertion. Set and Delete copy the path to the root and share the
// rest.
// Diff skips shared subtrees, so it takes time proportional to the difference of two versions.
type OrderedMap[K, V comparable] struct {
	root    *treapNode[K, V]
	size    int
	compare func(a, b K) int
}

// NewOrderedMap makes an empty map whose keys are ordered by compare.
func NewOrderedMap[K, V comparable](compare func(a, b K) int) OrderedMap[K, V] {
	return OrderedMap[K, V]{compare: compare}
}

// prioritySeed is random in every process, so that no attacker can choose names that make the treaps deep. All maps of a
// process share it.
var prioritySeed = maphash.MakeSeed()

type treapNode[K, V comparable] struct {
	key         K
	value       V
	priority    uint64
	left, right *treapNode[K, V]
}

// Len returns the number of keys.
func (m OrderedMap[K, V]) Len() int { return m.size }

// Get returns the value of a key.
func (m OrderedMap[K, V]) Get(k K) (v V, ok bool) {
	for n := m.root; n != nil; {
		switch c := m.compare(k, n.key); {
		case c == 0:
			return n.value, true
		case c < 0:
			n = n.left
		default:
			n = n.right
		}
	}
	return v, false
}

// Set returns a map in which k has the value v.
func (m OrderedMap[K, V]) Set(k K, v V) OrderedMap[K, V] {
	if old, ok := m.Get(k); ok {
		if old == v {
			return m
		}
	} else {
		m.size++
	}
	m.root = m.insertNode(m.root, k, v, maphash.Comparable(prioritySeed, k))
	return m
}

func (m OrderedMap[K, V]) insertNode(n *treapNode[K, V], k K, v V, priority uint64) *treapNode[K, V] {
	if n == nil {
		return &treapNode[K, V]{key: k, value: v, priority: priority}
	}

	c := m.compare(k, n.key)
	if c == 0 {
		cp := *n
		cp.value = v
		return &cp
	}

	if hasPriorityOver(priority, k, n, m.compare) {
		l, r := m.splitTree(n, k)
		return &treapNode[K, V]{key: k, value: v, priority: priority, left: l, right: r}
	}

	cp := *n
	if c < 0 {
		cp.left = m.insertNode(n.left, k, v, priority)
	} else {
		cp.right = m.insertNode(n.right, k, v, priority)
	}
	return &cp
}

// hasPriorityOver reports whether a new entry belongs above n: the higher priority wins, and the key decides between equal
// hashes.
func hasPriorityOver[K, V comparable](priority uint64, k K, n *treapNode[K, V], compare func(a, b K) int) bool {
	if priority != n.priority {
		return priority > n.priority
	}
	return compare(k, n.key) < 0
}

func (m OrderedMap[K, V]) splitTree(n *treapNode[K, V], k K) (l, r *treapNode[K, V]) {
	if n == nil {
		return nil, nil
	}
	cp := *n
	if m.compare(k, n.key) < 0 {
		l, cp.left = m.splitTree(n.left, k)
		return l, &cp
	}
	cp.right, r = m.splitTree(n.right, k)
	return &cp, r
}

// Delete returns the map without the key k.
func (m OrderedMap[K, V]) Delete(k K) OrderedMap[K, V] {
	if _, ok := m.Get(k); !ok {
		return m
	}
	m.root = m.removeNode(m.root, k)
	m.size--
	return m
}

func (m OrderedMap[K, V]) removeNode(n *treapNode[K, V], k K) *treapNode[K, V] {
	c := m.compare(k, n.key)
	if c == 0 {
		return m.joinTrees(n.left, n.right)
	}
	cp := *n
	if c < 0 {
		cp.left = m.removeNode(n.left, k)
	} else {
		cp.right = m.removeNode(n.right, k)
	}
	return &cp
}

func (m OrderedMap[K, V]) joinTrees(l, r *treapNode[K, V]) *treapNode[K, V] {
	switch {
	case l == nil:
		return r
	case r == nil:
		return l
	case hasPriorityOver(l.priority, l.key, r, m.compare):
		cp := *l
		cp.right = m.joinTrees(l.right, r)
		return &cp
	default:
		cp := *r
		cp.left = m.joinTrees(l, r.left)
		return &cp
	}
}

// All iterates over the map in the order of the keys.
func (m OrderedMap[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { m.root.walk(yield) }
}

// From iterates over the keys that are not before first, in their order, without visiting the others.
func (m OrderedMap[K, V]) From(first K) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { m.root.walkFrom(first, m.compare, yield) }
}

// Values iterates over the values in the order of their keys.
func (m OrderedMap[K, V]) Values() iter.Seq[V] {
	return func(yield func(V) bool) { m.root.walk(func(_ K, v V) bool { return yield(v) }) }
}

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

// Diff calls changed for every key whose value differs from the older version, in the order of the keys. The zero V
// means that the key is absent.
func (m OrderedMap[K, V]) Diff(older OrderedMap[K, V], changed func(k K, old, new V)) {
	m.diffTrees(older.root, m.root, changed)
}

func (m OrderedMap[K, V]) diffTrees(from, to *treapNode[K, V], changed func(k K, old, new V)) {
	var zero V
	switch {
	case from == to:
	case from == nil:
		to.walk(func(k K, v V) bool { changed(k, zero, v); return true })
	case to == nil:
		from.walk(func(k K, v V) bool { changed(k, v, zero); return true })
	case m.compare(from.key, to.key) == 0:
		m.diffTrees(from.left, to.left, changed)
		if from.value != to.value {
			changed(to.key, from.value, to.value)
		}
		m.diffTrees(from.right, to.right, changed)
	case hasPriorityOver(from.priority, from.key, to, m.compare):
		m.diffAt(from, to, func(l, r *treapNode[K, V]) {
			m.diffTrees(from.left, l, changed)
			changed(from.key, from.value, zero)
			m.diffTrees(from.right, r, changed)
		})
	default:
		m.diffAt(to, from, func(l, r *treapNode[K, V]) {
			m.diffTrees(l, to.left, changed)
			changed(to.key, zero, to.value)
			m.diffTrees(r, to.right, changed)
		})
	}
}

// diffAt splits the tree other at the key of the higher root. That key cannot be in other: it would be the root there
// too, since the shape depends on the keys alone.
func (m OrderedMap[K, V]) diffAt(higher, other *treapNode[K, V], f func(l, r *treapNode[K, V])) {
	f(m.splitTree(other, higher.key))
}
