// Package document cuts files of YAML and JSON into documents, and finds the line of a field in them. A document that a
// tool has rendered still knows where its fields are written.
package document

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	yamlnode "go.yaml.in/yaml/v3"
	strictjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"minato/internal/text/redact"
)

// Document is one YAML document or JSON value of a file.
type Document struct {
	// Discovered says that it was found in a folder, so it need not be a manifest.
	Discovered bool
	// Chart is nil unless minato has had Helm render the document.
	Chart *Chart

	namespace    string // for its objects that name none
	renderRun    string
	file         string
	firstLine    int // the number of its first line in the file
	text         []byte
	helmTemplate string // from Helm's comment "# Source:"

	value   []byte
	header  *Header
	problem *Diagnostic
	tree    *yamlnode.Node              // parsed for the first position
	locate  func(field string) Position // nil unless it is rendered
}

// Chart says how a document has come out of Helm.
type Chart struct {
	Downloaded        bool   // the user cannot change its template
	MissingValuesNote string // a sentence about the values that Helm did not get; empty if it got all
}

// ReasonUnrendered is the reason of a Problem in a template.
const ReasonUnrendered = "this is a template, not a manifest; render it first, as in " +
	"`helm template CHART | minato explain --all -f -`"

// NewRendered returns a document that a run of a tool has made from one of a file. locate finds the places that its
// fields come from.
func NewRendered(value []byte, file, run string, locate func(field string) Position) *Document {
	return &Document{value: value, file: file, renderRun: run, locate: locate}
}

// Origin returns the file of the document, and the run of the tool that has rendered it, if there is one.
func (d *Document) Origin() (file, run string) { return d.file, d.renderRun }

// Template returns the file of a chart that Helm has rendered the document from, or "".
func (d *Document) Template() string { return d.helmTemplate }

// WithContent returns a document with the same positions and another content.
func (d *Document) WithContent(value []byte) *Document {
	changed := NewRendered(value, d.file, d.renderRun, d.Locate)
	changed.Discovered = d.Discovered
	changed.Chart = d.Chart
	changed.namespace = d.namespace
	return changed
}

// WithNamespace returns the document with a namespace for the objects that name none.
func (d *Document) WithNamespace(namespace string) *Document {
	copied := *d
	copied.namespace = namespace
	return &copied
}

// Namespace returns the namespace of the document's object, or "".
func (d *Document) Namespace() string { return cmp.Or(d.Header().Metadata.Namespace, d.namespace) }

// Mentions reports whether a word is in the document. It parses nothing.
func (d *Document) Mentions(word string) bool {
	if d.text == nil {
		return bytes.Contains(d.value, []byte(word))
	}
	return bytes.Contains(d.text, []byte(word))
}

// JSON returns the content. It is "null" for a document of a folder that is neither YAML nor meant as a manifest.
func (d *Document) JSON() ([]byte, *Diagnostic) {
	if d.value == nil && d.problem == nil {
		switch value, line, err := d.toJSON(); {
		case err == nil:
			d.value = value
		case d.Discovered && !typeFieldPattern.Match(d.text): // such as JSON with comments
			d.value = []byte("null")
		default:
			d.problem = &Diagnostic{
				Position: d.positionAt(line),
				Reason:   err.Error(),
				Warning:  err == errUnrendered && d.Discovered,
			}
		}
	}
	return d.value, d.problem
}

// DecodeLenient decodes the parts of a JSON value that fit the type.
func DecodeLenient[T any](raw []byte) (value T) {
	_ = strictjson.UnmarshalCaseSensitivePreserveInts(raw, &value)
	return value
}

// Header identifies the object of a document.
type Header struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name        string            `json:"name"`
		Namespace   string            `json:"namespace"`
		Labels      map[string]string `json:"labels"`
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
}

// Header is zero for a document that cannot be read.
func (d *Document) Header() Header {
	if d.header == nil {
		value, _ := d.JSON()
		d.header = new(DecodeLenient[Header](value))
	}
	return *d.header
}

// IsObject reports whether the document is meant as a Kubernetes object, even if it cannot be read.
func (d *Document) IsObject() bool {
	_, problem := d.JSON()
	return problem != nil || (d.Header().APIVersion != "" && d.Header().Kind != "")
}

var errUnrendered = errors.New(ReasonUnrendered)

var (
	helmSourceComment = regexp.MustCompile(`\A(?:\s*#.*\n)*?\s*# Source: *(\S+)`)
	kindLine          = regexp.MustCompile(`(?m)^kind *:`)
	typeFieldPattern  = regexp.MustCompile(`(?m)^(kind|apiVersion) *:|"apiVersion" *:`)
	wholeFloat        = regexp.MustCompile(`": *\d+\.0+\s*[,}]`) // kubectl sends 80.0 as 80, and so does the YAML parser
	yamlErrorPattern  = regexp.MustCompile(`(?s)^.*?yaml: (?:line (\d+): )?(.*)`)

	unknownAliasError = regexp.MustCompile(`unknown anchor '(.*)' referenced`)
)

// Split cuts a file into documents at the same lines as kubectl does. kubectl's own reader tells no line numbers, and
// stops at the first fault.
func Split(file string, text []byte) (docs []*Document) {
	start := 0
	end := 0
	firstLine := 1
	lineNumber := 1
	for line := range bytes.Lines(text) {
		if rest, ok := bytes.CutPrefix(line, []byte("---")); ok {
			docs = append(docs, splitJSON(file, firstLine, text[start:end])...)
			start, firstLine = end+len(line), lineNumber+1
			rest = bytes.TrimSpace(rest)
			if len(rest) > 0 && rest[0] != '#' {
				start = end + len("---")
				firstLine = lineNumber
			}
		} else if string(bytes.TrimRight(line, " \n")) == "..." || bytes.HasPrefix(line, []byte("%YAML ")) {
			docs = append(docs, splitJSON(file, firstLine, text[start:end])...)
			start, firstLine = end+len(line), lineNumber+1
		}
		end, lineNumber = end+len(line), lineNumber+1
	}
	return append(docs, splitJSON(file, firstLine, text[start:])...)
}

// splitJSON returns a document for each of the JSON objects that a text starts with, and one for the rest.
func splitJSON(file string, firstLine int, text []byte) (docs []*Document) {
	for bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) {
		decoder := json.NewDecoder(bytes.NewReader(text))
		value := json.RawMessage{}
		if decoder.Decode(&value) != nil {
			break
		}
		end := int(decoder.InputOffset())
		firstLine += bytes.Count(text[:end-len(value)], []byte("\n"))
		docs = append(docs, &Document{file: file, firstLine: firstLine, text: value})
		firstLine = firstLine + bytes.Count(value, []byte("\n"))
		text = text[end:]
	}

	if len(bytes.TrimSpace(text)) == 0 {
		return docs
	}

	d := &Document{file: file, firstLine: firstLine, text: text}
	if m := helmSourceComment.FindSubmatch(text); m != nil {
		d.helmTemplate = string(m[1])
	}
	return append(docs, d)
}

// toJSON converts the document. With an error it returns the line of the fault, counted in the document.
func (d *Document) toJSON() (value []byte, line int, err error) {
	if json.Valid(d.text) && !wholeFloat.Match(d.text) {
		return bytes.TrimSpace(d.text), 0, nil
	}

	value, err = yaml.YAMLToJSON(d.text)
	kinds := kindLine.FindAllIndex(d.text, 2)
	templateOffset := bytes.Index(d.text, []byte("{{"))
	var syntaxErr *json.SyntaxError
	switch {
	case err == nil && len(kinds) > 1: // kubectl would silently use only the second object
		return nil, d.lineAt(kinds[1][0]), errors.New(`the document has a second "kind"; put a line "---" between objects`)
	case err == nil:
		return value, 0, nil
	case bytes.HasPrefix(bytes.TrimSpace(d.text), []byte("{")) && templateOffset < 0 &&
		errors.As(json.Unmarshal(d.text, new(json.RawMessage)), &syntaxErr):
		return nil, d.lineAt(max(0, int(syntaxErr.Offset)-1)), fmt.Errorf("invalid JSON: %w", syntaxErr)
	}

	reason := redact.ParseError(err)
	if m := yamlErrorPattern.FindStringSubmatch(reason); m != nil {
		line, _ = strconv.Atoi(m[1]) // 0 if the parser tells no line
		reason = m[2]
	}

	// Rendered manifests have braces too, in the text of alerts and dashboards. So only the lines near the fault count.
	for _, near := range []int{line - 1, line, line + 1} {
		if strings.Contains(d.lineText(near), "{{") {
			return nil, near, errUnrendered
		}
	}

	if line == 0 && templateOffset >= 0 {
		return nil, d.lineAt(templateOffset), errUnrendered
	}
	if m := unknownAliasError.FindStringSubmatch(err.Error()); m != nil { // the reason lacks both its name and its line
		line = d.lineAt(max(0, bytes.Index(d.text, []byte("*"+m[1]))))
	}
	if strings.HasPrefix(strings.TrimLeft(d.lineText(line), " "), "\t") {
		reason = "the line is indented with a tab; use spaces"
	}
	if offset := bytes.Index(d.text, []byte("\u00a0")); offset >= 0 {
		reason += fmt.Sprintf("; line %d has a no-break space, as text from a web page may", d.firstLine+d.lineAt(offset)-1)
	}
	return nil, max(line, 1), errors.New("invalid YAML: " + reason)
}

func (d *Document) lineAt(offset int) int { return 1 + bytes.Count(d.text[:offset], []byte("\n")) }

// lineText returns a line of the document, or "" if there is none with this number.
func (d *Document) lineText(number int) string {
	for line := range bytes.Lines(d.text) {
		number--
		if number == 0 {
			return string(line)
		}
	}
	return ""
}
