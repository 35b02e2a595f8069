package document

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"minato/internal/model"

	yamlnode "go.yaml.in/yaml/v3"
)

// Position is a location in a file. The zero value means that the location is unknown.
type Position struct {
	File     string
	Line     int    // 0 for a whole file or directory
	Template string // the Helm template that produced the object, if any
	Text     string // the text of the line
}

func (p Position) String() string {
	text := p.File
	if p.Line > 0 {
		text += fmt.Sprint(":", p.Line)
	}
	if p.Template != "" {
		text += " (" + p.Template + ")"
	}
	return text
}

// Diagnostic reports a problem with a file or with one of its objects, or a part of a file that was skipped.
type Diagnostic struct {
	Position Position
	Object   model.ObjectRef // zero if the problem does not concern an object
	Field    string
	Reason   string
	// Warning is true if a cluster may still accept the manifest.
	Warning bool
	// Code, if set, turns a warning into a finding about Object.
	Code model.Code
	// Harmless downgrades that finding to a note, because it does not affect connections.
	Harmless bool
}

func (d Diagnostic) String() string {
	if d.Object.Kind == "" {
		return d.Position.String() + ": " + d.Reason
	}
	name := strings.TrimPrefix(d.Object.Namespace+"/"+d.Object.Name, "/")
	return fmt.Sprintf("%s: %s: %s", d.Position, strings.TrimSpace(d.Object.Kind+" "+name), d.Reason)
}

// NewWarning returns a warning with the given code about a field of the document's object.
func (d *Document) NewWarning(code model.Code, field, reason string) Diagnostic {
	return Diagnostic{
		Position: d.Locate(field),
		Reason:   reason,
		Warning:  true,
		Code:     code,
		Object: model.ObjectRef{
			Kind:       d.Header().Kind,
			ObjectName: model.ObjectName{Namespace: d.Namespace(), Name: d.Header().Metadata.Name},
		},
	}
}

// positionAt converts a line number within the document to a position in its file.
func (d *Document) positionAt(line int) Position {
	return Position{File: d.file, Line: d.firstLine + line - 1, Template: d.helmTemplate, Text: d.lineText(line)}
}

// FindLine returns the position of the first line that contains all of the words.
func (d *Document) FindLine(words ...string) (Position, bool) {
	number := 0
lines:
	for line := range bytes.Lines(d.text) {
		number++
		for _, word := range words {
			if !bytes.Contains(line, []byte(word)) {
				continue lines
			}
		}
		return d.positionAt(number), true
	}
	return Position{}, false
}

// Locate returns the position of a field such as "spec.ports[1].port". If the field is absent, it returns the position
// of the closest parent. Keys may contain dots and may be written in brackets, as in "labels[a.b/c]".
func (d *Document) Locate(field string) Position {
	if d.locate != nil {
		return d.locate(field)
	}

	// Parse the document once. If that fails, an empty tree keeps later calls from trying again.
	if d.tree == nil {
		d.tree = &yamlnode.Node{}
		if yamlnode.Unmarshal(d.text, d.tree) != nil {
			d.tree = &yamlnode.Node{}
		}
	}

	if len(d.tree.Content) == 0 {
		return d.positionAt(1)
	}

	node := d.tree.Content[0]
	line := node.Line
	for field = DottedPath(field); field != ""; {
		name, value := findChild(node, field)
		if value == nil {
			break
		}
		node = value
		line = name.Line
		field = strings.TrimPrefix(field[len(name.Value):], ".")
	}
	return d.positionAt(line)
}

// DottedPath converts a field path such as "ports[1].name" to "ports.1.name".
func DottedPath(field string) string {
	return strings.ReplaceAll(strings.ReplaceAll(field, "[", "."), "]", "")
}

// findChild returns the key and value nodes for the first element of a dotted field path. It follows aliases and merge
// keys; toJSON has already rejected cycles among them.
func findChild(node *yamlnode.Node, field string) (name, value *yamlnode.Node) {
	if node.Alias != nil {
		node = node.Alias
	}

	if node.Kind == yamlnode.SequenceNode {
		index, _, _ := strings.Cut(field, ".")
		if i, err := strconv.Atoi(index); err == nil && i >= 0 && i < len(node.Content) {
			// A list item has no key node, so make one up from its index.
			return &yamlnode.Node{Value: index, Line: node.Content[i].Line}, node.Content[i]
		}
		return nil, nil
	}

	// In a mapping, keys and values alternate. Keys may contain dots, so take the longest key that the path starts with.
	// The maps merged in with "<<" are searched only if no key matches.
	var merged []*yamlnode.Node
	for i := 0; i+1 < len(node.Content); i += 2 {
		k, v := node.Content[i], node.Content[i+1]
		switch {
		case k.Value == "<<" && v.Kind == yamlnode.SequenceNode:
			merged = append(merged, v.Content...)
		case k.Value == "<<":
			merged = append(merged, v)
		case strings.HasPrefix(field+".", k.Value+".") && (name == nil || len(k.Value) >= len(name.Value)):
			name, value = k, v // the last of duplicate keys wins
		}
	}

	for i := 0; value == nil && i < len(merged); i++ {
		name, value = findChild(merged[i], field)
	}
	return name, value
}
