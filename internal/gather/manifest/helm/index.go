package helm

import (
	"bytes"
	"errors"

	"go.yaml.in/yaml/v3"
)

// index has the versions of each chart in the index.yaml of a repository.
type index map[string][]indexEntry

type indexEntry struct{ version, url string }

const maxIndexNodes = 5_000_000

// estimateNodes estimates the nodes of a YAML text. The parser needs far more memory for each than the text does.
func estimateNodes(text []byte) (n int) {
	for _, mark := range []string{",", "[", "{", ":", "?", "-"} {
		n += bytes.Count(text, []byte(mark))
	}
	return n
}

// parseIndex reads the nodes itself, because the decoder compares every pair of a map's keys.
func parseIndex(text []byte) (index, error) {
	var root yaml.Node
	if estimateNodes(text) > maxIndexNodes {
		return nil, errors.New("its index.yaml has too many entries")
	} else if yaml.Unmarshal(text, &root) != nil || len(root.Content) == 0 || root.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("its index.yaml is not valid")
	}

	result := index{}
	for charts := mappingValue(root.Content[0], "entries").Content; len(charts) > 1; charts = charts[2:] {
		for _, e := range charts[1].Content {
			name, urls := charts[0].Value, mappingValue(e, "urls").Content
			if len(urls) > 0 {
				result[name] = append(result[name], indexEntry{mappingValue(e, "version").Value, urls[0].Value})
			}
		}
	}
	return result, nil
}

// mappingValue returns the value of a key, or an empty node.
func mappingValue(n *yaml.Node, key string) *yaml.Node {
	for pairs := n.Content; len(pairs) > 1; pairs = pairs[2:] {
		if pairs[0].Value == key {
			return pairs[1]
		}
	}
	return new(yaml.Node)
}
