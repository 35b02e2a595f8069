package document

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"minato/internal/model"

	yamlnode "go.yaml.in/yaml/v3"
)

// Position is a place in a file. The zero value is no place.
type Position struct {
	File     string
	Line     int    // 0 for a whole file or folder
	Template string // that Helm has rendered to this place
	Text     string // of the line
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

// Diagnostic is a fault of a file or of one object in it, or a part of a file that was left out.
type Diagnostic struct {
	Position Position
	Object   model.ObjectRef // zero if the fault is not that of an object
	Field    string
	Reason   string
	// Warning says that a cluster may accept the manifest all the same.
	Warning bool
	// Code makes a Warning a doubt about the Object, or a note if it is Harmless to connections.
	Code     model.Code
	Harmless bool
}

func (d Diagnostic) String() string {
	if d.Object.Kind == "" {
		return d.Position.String() + ": " + d.Reason
	}
	name := strings.TrimPrefix(d.Object.Namespace+"/"+d.Object.Name, "/")
	return fmt.Sprintf("%s: %s: %s", d.Position, strings.TrimSpace(d.Object.Kind+" "+name), d.Reason)
}

// NewWarning returns a Problem with a Code.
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

// positionAt returns a line of the document as a line of its file.
func (d *Document) positionAt(line int) Position {
	return Position{File: d.file, Line: d.firstLine + line - 1, Template: d.helmTemplate, Text: d.lineText(line)}
}

// FindLine returns the first line that has all words.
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

// Locate returns the position of a field such as "spec.ports[1].port", or that of its closest parent. A key may contain
// dots, and may be written as in "labels[a.b/c]".
func (d *Document) Locate(field string) Position {
	if d.locate != nil {
		return d.locate(field)
	}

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

// DottedPath writes a field such as "ports[1].name" as "ports.1.name".
func DottedPath(field string) string {
	return strings.ReplaceAll(strings.ReplaceAll(field, "[", "."), "]", "")
}

// findChild returns the key or index that a field starts with, and its value. It follows aliases and merge keys, whose
// cycles toJSON has rejected.
func findChild(node *yamlnode.Node, field string) (name, value *yamlnode.Node) {
	if node.Alias != nil {
		node = node.Alias
	}

	if node.Kind == yamlnode.SequenceNode {
		index, _, _ := strings.Cut(field, ".")
		if i, err := strconv.Atoi(index); err == nil && i >= 0 && i < len(node.Content) {
			return &yamlnode.Node{Value: index, Line: node.Content[i].Line}, node.Content[i]
		}
		return nil, nil
	}

	var merged []*yamlnode.Node
	for i := 0; i+1 < len(node.Content); i += 2 {
		k, v := node.Content[i], node.Content[i+1]
		switch {
		case k.Value == "<<" && v.Kind == yamlnode.SequenceNode:
			merged = append(merged, v.Content...)
		case k.Value == "<<":
			merged = append(merged, v)
		case strings.HasPrefix(field+".", k.Value+".") && (name == nil || len(k.Value) >= len(name.Value)):
			name, value = k, v // of two equal keys, the last one counts
		}
	}

	for i := 0; value == nil && i < len(merged); i++ {
		name, value = findChild(merged[i], field)
	}
	return name, value
}
