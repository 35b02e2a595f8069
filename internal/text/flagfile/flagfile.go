// Package flagfile reads values of flags from a YAML file, and resolves the paths among them.
package flagfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"
)

// The limits for a configuration file. They still apply after YAML aliases are expanded.
const (
	maxFileBytes    = 1 << 20 // the same as for a ConfigMap
	maxValuesPerKey = 10000   // per key
	maxKeyLen       = 100     // bytes
)

// Setting is one key of a file.
type Setting struct {
	File string
	Line int
	Name string
	// Values holds the values exactly as written, so 1.10 does not become 1.1. It is empty if the value is null or an
	// empty list.
	Values []string
}

// WrapError adds the file and the line to an error, which should name the key.
func (s Setting) WrapError(err error) error { return &lineError{s.File, s.Line, err} }

// SingleValue returns the setting's only value, or "" if it has none. It fails for a list of several values.
func (s Setting) SingleValue() (string, error) {
	if len(s.Values) > 1 {
		return "", fmt.Errorf("%s takes one value, not a list of %d", s.Name, len(s.Values))
	}
	return strings.Join(s.Values, ""), nil
}

// NormalizeBool converts "yes" and "on" to "true", and "no" and "off" to "false". Other text is unchanged.
func NormalizeBool(text string) string {
	switch strings.ToLower(text) {
	case "yes", "on":
		return "true"
	case "no", "off":
		return "false"
	}
	return text
}

// Read reads a YAML file whose keys are names of flags. It calls set for each key of each document, in the order of
// the file. It returns the first error of set, with the file and the line.
func Read(file string, set func(Setting) error) error {
	text, err := readText(file)
	if err != nil {
		return err
	}

	r := reader{file: file, applySetting: set, keyLines: map[string]int{}}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for {
		var document yaml.Node
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return syntaxError(file, text, err)
		}

		// A document has exactly one top-level node, which is null if the document is empty.
		if top := document.Content[0]; !isNull(top) {
			if err := r.readMapping(top, topLevelMapping); err != nil {
				return err
			}
		}
	}
}

// reader walks the YAML nodes of a file. The library's own decoding is not used, because its check for duplicate keys
// takes quadratic time.
type reader struct {
	file         string
	applySetting func(Setting) error
	keyLines     map[string]int // the line on which each key was first set
	valueBytes   int            // the total size of all values so far
}

// mappingKind says where in the file a YAML mapping appears.
type mappingKind int

const (
	topLevelMapping mappingKind = iota
	mergedMapping               // included with the merge key "<<"
)

// readMapping calls r.applySetting for each key of a YAML mapping, including the keys that it merges in with "<<". A
// duplicate key is an error at the top level, and is ignored in a merged mapping.
func (r *reader) readMapping(n *yaml.Node, kind mappingKind) error {
	if n.Kind != yaml.MappingNode {
		return &lineError{r.file, n.Line, errors.New(`expected settings in the form "key: value"` + describeUnexpected(n))}
	}

	var merges []*yaml.Node
	// n.Content alternates between keys and values. Merges are read last, so that explicit keys take precedence.
	for i := 0; i < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		s := Setting{File: r.file, Line: key.Line, Name: resolveAlias(key).Value}
		firstLine, duplicate := r.keyLines[s.Name]
		switch {
		case key.ShortTag() == "!!merge" && value.Kind == yaml.SequenceNode:
			merges = append(merges, value.Content...) // "<<" with a list of mappings
		case key.ShortTag() == "!!merge":
			merges = append(merges, value)
		case resolveAlias(key).Kind != yaml.ScalarNode || len(s.Name) > maxKeyLen:
			return s.WrapError(errors.New("a key must be the name of a flag" + describeUnexpected(key)))
		case duplicate && kind == topLevelMapping:
			return s.WrapError(fmt.Errorf("%s is already set in line %d; remove one of the two", s.Name, firstLine))
		case !duplicate:
			r.keyLines[s.Name] = s.Line
			if err := r.readSetting(s, resolveAlias(value)); err != nil {
				return s.WrapError(err)
			}
		}
	}

	for _, m := range merges {
		if err := r.readMapping(m, mergedMapping); err != nil {
			return err
		}
	}
	return nil
}

// readSetting fills s.Values from a scalar or a list, and passes s to r.applySetting.
func (r *reader) readSetting(s Setting, value *yaml.Node) error {
	// Treat a single value as a list of one.
	items := []*yaml.Node{value}
	if value.Kind == yaml.SequenceNode {
		items = value.Content
	}

	count := 0
	for _, item := range items {
		var text string
		item = resolveAlias(item)
		switch {
		case isNull(item) && (item == value || item.Value == ""):
			continue // the whole setting is null, or a list entry is empty
		case isNull(item): // a list entry spelled null or ~
			return fmt.Errorf("the list of %s contains %s; remove it, or put it in quotes", s.Name, item.Value)
		case item.Kind != yaml.ScalarNode || item.Decode(&text) != nil:
			return fmt.Errorf("%s must be a value or a list of values", s.Name)
		case item.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0:
			text = strings.TrimSpace(text) // a block scalar (| or >) ends with a line break
		}

		// YAML aliases can make the values much larger than the file, so limit them too. A value such as "a,b" counts as two.
		count += 1 + strings.Count(text, ",")
		if count > maxValuesPerKey {
			return fmt.Errorf("%s has more than %d values", s.Name, maxValuesPerKey)
		}

		r.valueBytes += len(text)
		if r.valueBytes > maxFileBytes {
			return fmt.Errorf("with the aliases in %s, the values are larger than 1 MiB", s.Name)
		}
		s.Values = append(s.Values, text)
	}
	return r.applySetting(s)
}

func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!null" }

// describeUnexpected returns `, but found "TEXT"` for the end of an error message, or "" if the node has no text.
func describeUnexpected(n *yaml.Node) string {
	if n.Value == "" {
		return ""
	}
	return fmt.Sprintf(", but found %.60q", n.Value)
}
