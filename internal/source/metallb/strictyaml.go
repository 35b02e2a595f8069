package metallb

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// This file implements strict decoding for a small subset of YAML. The library's strict mode is not used, because its
// errors name Go types, and users need the line and the key.

// nodeDecoder decodes one YAML node: the value of a key, or an item of a list.
type nodeDecoder func(*yaml.Node) error

// errorAt is like fmt.Errorf, but prefixes the message with the line of n.
func errorAt(n *yaml.Node, format string, v ...any) error {
	return fmt.Errorf("line %d: "+format, append([]any{n.Line}, v...)...)
}

// resolveAlias returns the target of n if n is an alias, and n otherwise.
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

// redactKey truncates an unknown key for use in a message. If the space after a colon is missing, the key includes the
// value, which may be a password.
func redactKey(key string) string {
	if i := strings.IndexAny(key, ":= "); i >= 0 {
		return key[:i+1] + "..."
	}
	return key
}

// storeNode returns a nodeDecoder that saves the node in *to, so that it can be decoded later.
func storeNode(to **yaml.Node) nodeDecoder {
	return func(n *yaml.Node) error {
		*to = n
		return nil
	}
}

// decodeMapping passes each value of a mapping to the decoder for its key. Unknown and duplicate keys are errors.
// description names the mapping in errors.
func decodeMapping(n *yaml.Node, description string, decoders map[string]nodeDecoder) error {
	n = resolveAlias(n)
	if n.Kind != yaml.MappingNode {
		return errorAt(n, "%s must be a mapping with the keys %s", description,
			strings.Join(slices.Sorted(maps.Keys(decoders)), ", "))
	}

	seen := map[string]bool{}
	// Content alternates between keys and values.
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

// decodeList calls decodeItem for each item of a list. A null value counts as an empty list.
func decodeList(n *yaml.Node, description string, decodeItem nodeDecoder) error {
	n = resolveAlias(n)
	if n.Kind == yaml.ScalarNode && n.Tag == "!!null" {
		return nil
	}
	if n.Kind != yaml.SequenceNode {
		return errorAt(n, "%s must be a list", description)
	}

	for _, item := range n.Content {
		if err := decodeItem(item); err != nil {
			return err
		}
	}
	return nil
}

// decodeScalar returns a nodeDecoder that decodes a string or a boolean into *to.
func decodeScalar[T string | bool](to *T) nodeDecoder {
	return func(n *yaml.Node) error {
		if n.Kind != yaml.ScalarNode || n.Decode(to) != nil {
			return errorAt(n, "%q is not a %T", n.Value, *to)
		}
		return nil
	}
}
