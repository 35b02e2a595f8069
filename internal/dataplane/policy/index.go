package policy

import (
	"iter"
	"net/netip"

	"minato/internal/model"
)

type indexable interface {
	*policy | *subject | *peerTerm | *peerClass | *peerAddress | *rule
}

type set[T indexable] map[T]struct{}

func (s set[T]) add(item T) { s[item] = struct{}{} }

// index finds the candidates for a match, so that a change need not scan all policies, terms or addresses.
//
// An address is stored under one key for each of its labels and enclosing prefixes. A selector is stored under the keys
// of one of its requirements. So a selector shares a key with every address that it matches.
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

// itemsWithKeys yields the items stored under any of the keys. It may yield an item more than once.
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

// A label's index key starts with a scope, which says where the label applies. For pods in one namespace, the scope is
// that namespace's name. Otherwise it is one of these constants.
const (
	scopeAnyNamespacePods = "*" // labels of pods in any namespace
	scopeNamespaceLabels  = "^" // labels of namespaces
)

func labelKey(scope, label, value string) string { return scope + " " + label + "=" + value }

// labelKeys returns the index keys for a set of labels, such as "default app=web". The first key is just the scope,
// such as "default". It finds the selectors that require no particular label value.
func labelKeys(scope string, labels map[string]string) []string {
	keys := append(make([]string, 0, len(labels)+1), scope)
	for label, value := range labels {
		keys = append(keys, labelKey(scope, label, value))
	}
	return keys
}

// prefixIndexKey returns the index key for the prefix a/bits. The length is rounded down to a multiple of PrefixStride.
func prefixIndexKey(a netip.Addr, bits int) string {
	return netip.PrefixFrom(a, bits-bits%PrefixStride).Masked().String()
}

// selectorKeys returns the index keys for a peer of a policy in namespace. One label requirement is enough to find all
// candidates, so it picks the most selective one: the requirement with the lowest countEntries.
func selectorKeys(peer model.PolicyPeer, namespace string, countEntries func(key string) int) []string {
	if peer.CIDR.IsValid() {
		return []string{prefixIndexKey(peer.CIDR.Addr(), peer.CIDR.Bits())}
	}

	// Without a namespace selector, the peer selects only pods in the policy's own namespace.
	selectors := map[string]model.Selector{namespace: peer.Pods}
	if peer.Namespaces != nil {
		namespace = scopeAnyNamespacePods
		selectors = map[string]model.Selector{scopeAnyNamespacePods: peer.Pods, scopeNamespaceLabels: *peer.Namespaces}
	}

	// If no requirement names a label value, fall back to the key that all pods in the namespace, or in all namespaces,
	// share.
	best := []string{namespace}
	bestCount := -1
	for scope, selector := range selectors {
		for _, r := range selector {
			// The index can only find labels that have a given value.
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
