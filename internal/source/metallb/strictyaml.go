package metallb

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Strict reading of a small YAML language. It is not the library's own, because its errors name Go types, and a user
// wants to know the line and the key.

// nodeDecoder takes the value of one key.
type nodeDecoder func(*yaml.Node) error

// errorAt is an error with the line of n. It may wrap another.
func errorAt(n *yaml.Node, format string, v ...any) error {
	return fmt.Errorf("line %d: "+format, append([]any{n.Line}, v...)...)
}

// resolveAlias returns what an alias stands for, or else n.
func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// isEmpty reports whether a list or a mapping is missing or has no content.
func isEmpty(n *yaml.Node) bool {
	if n == nil {
		return true
	}
	n = resolveAlias(n)
	return n.Tag == "!!null" || (n.Kind != yaml.ScalarNode && len(n.Content) == 0)
}

// redactKey shortens an unknown key. If the space after a colon is missing, it includes the value, which may be a
// password.
func redactKey(key string) string {
	if i := strings.IndexAny(key, ":= "); i >= 0 {
		return key[:i+1] + "..."
	}
	return key
}

// storeNode stores the value of a key, to read it later.
func storeNode(to **yaml.Node) nodeDecoder { return func(n *yaml.Node) error { *to = n; return nil } }

// decodeMapping reads a mapping: each key must be known and may be there once.
func decodeMapping(n *yaml.Node, description string, decoders map[string]nodeDecoder) error {
	n = resolveAlias(n)
	if n.Kind != yaml.MappingNode {
		return errorAt(n, "%s must be a mapping with the keys %s", description, strings.Join(slices.Sorted(maps.Keys(decoders)), ", "))
	}

	seen := map[string]bool{}
	for i := 0; i < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		decode := decoders[key.Value]
		switch {
		case decode == nil:
			return errorAt(key, "unknown key %q, %s has the keys %s", redactKey(key.Value), description,
				strings.Join(slices.Sorted(maps.Keys(decoders)), ", "))
		case seen[key.Value]:
			return errorAt(key, "key %q is there twice", key.Value)
		}
		seen[key.Value] = true
		if err := decode(value); err != nil {
			return err
		}
	}
	return nil
}

// decodeList reads a list. One without content is empty.
func decodeList(n *yaml.Node, description string, decodeItem nodeDecoder) error {
	n = resolveAlias(n)
	if n.Kind == yaml.ScalarNode && n.Tag == "!!null" {
		return nil
	}
	if n.Kind != yaml.SequenceNode {
		return errorAt(n, "%s must be a list", description)
	}
	for _, i := range n.Content {
		if err := decodeItem(i); err != nil {
			return err
		}
	}
	return nil
}

// decodeScalar reads a value of a simple type.
func decodeScalar[T string | bool](to *T) nodeDecoder {
	return func(n *yaml.Node) error {
		if n.Kind != yaml.ScalarNode || n.Decode(to) != nil {
			return errorAt(n, "%q is not a %T", n.Value, *to)
		}
		return nil
	}
}
