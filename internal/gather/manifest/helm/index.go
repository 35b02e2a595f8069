package helm

import (
	"bytes"
	"errors"

	"go.yaml.in/yaml/v3"
)

// index maps each chart name in a repository's index.yaml to its versions.
type index map[string][]indexEntry

type indexEntry struct{ version, url string }

const maxIndexNodes = 5_000_000

// estimateYAMLNodes estimates the number of nodes in a YAML text. The parser's memory use depends on that number far
// more than on the length of the text.
func estimateYAMLNodes(text []byte) (n int) {
	for _, mark := range []string{",", "[", "{", ":", "?", "-"} {
		n += bytes.Count(text, []byte(mark))
	}
	return n
}

// parseIndex parses an index.yaml. It walks the YAML nodes directly, because the decoder's check for duplicate keys
// takes quadratic time.
func parseIndex(text []byte) (index, error) {
	if estimateYAMLNodes(text) > maxIndexNodes {
		return nil, errors.New("its index.yaml has too many entries")
	}

	var root yaml.Node
	err := yaml.Unmarshal(text, &root)
	if err != nil || len(root.Content) == 0 || root.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("its index.yaml is not valid")
	}

	result := index{}
	charts := mappingValue(root.Content[0], "entries").Content // alternating keys and values
	for i := 0; i+1 < len(charts); i += 2 {
		name := charts[i].Value
		for _, e := range charts[i+1].Content {
			if urls := mappingValue(e, "urls").Content; len(urls) > 0 {
				result[name] = append(result[name], indexEntry{version: mappingValue(e, "version").Value, url: urls[0].Value})
			}
		}
	}
	return result, nil
}

// mappingValue returns the value of a key in a YAML mapping, or an empty node.
func mappingValue(n *yaml.Node, key string) *yaml.Node {
	for pairs := n.Content; len(pairs) > 1; pairs = pairs[2:] {
		if pairs[0].Value == key {
			return pairs[1]
		}
	}
	return new(yaml.Node)
}
