package policy

import (
	"iter"
	"net/netip"

	"minato/internal/model"
)

// indexable are the things that sets and indexes hold.
type indexable interface {
	*policy | *subject | *term | *class | *address | *rule
}

type set[T indexable] map[T]struct{}

func (s set[T]) add(item T) { s[item] = struct{}{} }

// index spares a change the loop over all policies, terms or addresses. An address has a key for each fact about it. A
// selector has the keys of one of its requirements. So the two share a key if they match.
type index[T indexable] map[string]set[T]

func (x index[T]) add(keys []string, item T) {
	for _, key := range keys {
		if x[key] == nil {
			x[key] = set[T]{}
		}
		x[key].add(item)
	}
}

func (x index[T]) remove(keys []string, item T) {
	for _, key := range keys {
		delete(x[key], item)
		if len(x[key]) == 0 {
			delete(x, key)
		}
	}
}

// itemsWithKeys yields the items with one of the keys, some of them twice.
func (x index[T]) itemsWithKeys(keys []string) iter.Seq[T] {
	return func(yield func(T) bool) {
		for _, key := range keys {
			for item := range x[key] {
				if !yield(item) {
					return
				}
			}
		}
	}
}

// The scopes of labels, besides the names of namespaces.
const (
	scopeAnyPod    = "*" // of a pod in any namespace
	scopeNamespace = "^"
)

func labelKey(scope, label, value string) string { return scope + " " + label + "=" + value }

// labelKeys begins with the scope itself, which is the key of selectors that demand no value.
func labelKeys(scope string, labels map[string]string) []string {
	keys := append(make([]string, 0, len(labels)+1), scope)
	for label, value := range labels {
		keys = append(keys, labelKey(scope, label, value))
	}
	return keys
}

// rangeKey is the key of the narrowest range around a prefix whose length is a multiple of Stride.
func rangeKey(a netip.Addr, bits int) string {
	return netip.PrefixFrom(a, bits-bits%PrefixStride).Masked().String()
}

// selectorKeys returns the keys of a peer. It chooses the requirement whose keys are the least crowded.
func selectorKeys(peer model.PolicyPeer, namespace string, countEntries func(key string) int) []string {
	if peer.CIDR.IsValid() {
		return []string{rangeKey(peer.CIDR.Addr(), peer.CIDR.Bits())}
	}

	selectors := map[string]model.Selector{namespace: peer.Pods}
	if peer.Namespaces != nil {
		namespace = scopeAnyPod
		selectors = map[string]model.Selector{scopeAnyPod: peer.Pods, scopeNamespace: *peer.Namespaces}
	}

	best := []string{namespace}
	bestCount := -1
	for scope, selector := range selectors {
		for _, r := range selector {
			if r.Not || len(r.Values) == 0 {
				continue
			}
			keys := make([]string, len(r.Values))
			n := 0
			for i, value := range r.Values {
				keys[i] = labelKey(scope, r.Key, value)
				n += countEntries(keys[i])
			}
			if bestCount < 0 || n < bestCount {
				best = keys
				bestCount = n
			}
		}
	}
	return best
}
