// Package document splits YAML and JSON files into documents and finds the line on which a field is defined. Documents
// rendered by Helm or kustomize keep the source positions of their fields.
package document

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	yamlnode "go.yaml.in/yaml/v3"
	strictjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Document is one YAML document or JSON value of a file.
type Document struct {
	// FoundInDirectory is true if the document was not named by the user but found in a directory, so it may not be a
	// manifest.
	FoundInDirectory bool
	// Chart is set only if minato ran Helm to render the document.
	Chart *Chart

	namespace string // default for objects without a namespace
	// identifies the kustomize run that produced it, if any
	renderRunID  string
	file         string
	firstLine    int // line number in the file
	text         []byte
	helmTemplate string // from Helm's "# Source:" comment

	value   []byte
	header  *Header
	problem *Diagnostic
	tree    *yamlnode.Node              // parsed on the first call to Locate
	locate  func(field string) Position // set only for rendered documents
}

// Chart describes the Helm chart that a document was rendered from.
type Chart struct {
	Downloaded        bool   // the user cannot change its template
	MissingValuesNote string // names the values that were unavailable for rendering; empty if none
}

// ReasonUnrendered is the Diagnostic reason for a file that is an unrendered template.
const ReasonUnrendered = "this is a template, not a manifest; render it first, as in " +
	"`helm template CHART | minato explain --all -f -`"

// NewRendered returns a document that a tool generated from file. run identifies the tool's run, and locate maps a
// field to its source position.
func NewRendered(value []byte, file, run string, locate func(field string) Position) *Document {
	return &Document{value: value, file: file, renderRunID: run, locate: locate}
}

// Origin returns the document's source file and the ID of the run that rendered it. run is empty for a plain manifest.
func (d *Document) Origin() (file, run string) { return d.file, d.renderRunID }

// Template returns the chart template that Helm rendered the document from, or "".
func (d *Document) Template() string { return d.helmTemplate }

// WithContent returns a document with new JSON content and the source positions of d.
func (d *Document) WithContent(value []byte) *Document {
	changed := NewRendered(value, d.file, d.renderRunID, d.Locate)
	changed.FoundInDirectory = d.FoundInDirectory
	changed.Chart = d.Chart
	changed.namespace = d.namespace
	return changed
}

// WithNamespace returns a copy of d that uses namespace as the default for its objects.
func (d *Document) WithNamespace(namespace string) *Document {
	copied := *d
	copied.namespace = namespace
	return &copied
}

// Namespace returns the namespace of the document's object, or "".
func (d *Document) Namespace() string { return cmp.Or(d.Header().Metadata.Namespace, d.namespace) }

// Mentions reports whether the document's raw text contains word. It is cheap, because it does not parse the document.
func (d *Document) Mentions(word string) bool {
	if d.text == nil {
		return bytes.Contains(d.value, []byte(word))
	}
	return bytes.Contains(d.text, []byte(word))
}

// JSON returns the document converted to JSON, or a Diagnostic if that fails. A discovered document that is invalid and
// does not look like a manifest yields "null" instead.
func (d *Document) JSON() ([]byte, *Diagnostic) {
	if d.value != nil || d.problem != nil {
		return d.value, d.problem
	}

	value, line, err := d.toJSON()
	switch {
	case err == nil:
		d.value = value
	case d.FoundInDirectory && !typeFieldPattern.Match(d.text): // such as JSON with comments
		d.value = []byte("null")
	default:
		d.problem = &Diagnostic{
			Position: d.positionAt(line),
			Reason:   err.Error(),
			Warning:  err == errUnrendered && d.FoundInDirectory,
		}
	}
	return d.value, d.problem
}

// DecodeLenient decodes JSON into a T and ignores errors. Fields that do not fit the type keep their zero value.
func DecodeLenient[T any](raw []byte) (value T) {
	_ = strictjson.UnmarshalCaseSensitivePreserveInts(raw, &value)
	return value
}

// Header holds the type and metadata of a Kubernetes object.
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

// Header returns the document's type and metadata, or the zero Header if the document cannot be parsed.
func (d *Document) Header() Header {
	if d.header == nil {
		value, _ := d.JSON()
		d.header = new(DecodeLenient[Header](value))
	}
	return *d.header
}

// IsObject reports whether the document has an apiVersion and a kind, or is an apparent manifest that fails to parse.
func (d *Document) IsObject() bool {
	_, problem := d.JSON()
	return problem != nil || (d.Header().APIVersion != "" && d.Header().Kind != "")
}

var errUnrendered = errors.New(ReasonUnrendered)

var (
	helmSourceComment = regexp.MustCompile(`\A(?:\s*#.*\n)*?\s*# Source: *(\S+)`)
	kindLine          = regexp.MustCompile(`(?m)^kind *:`)
	typeFieldPattern  = regexp.MustCompile(`(?m)^(kind|apiVersion) *:|"apiVersion" *:`)
	// earlyEndPattern matches a document whose first value may end before the text does: it is in braces, or indented.
	earlyEndPattern = regexp.MustCompile(`\A(?:[ \t]*(?:#.*)?\n)*(?:\{| +[^\s#])`)
	// kubectl sends 80.0 as 80, and so does the YAML parser
	integerAsFloatPattern = regexp.MustCompile(`": *\d+\.0+\s*[,}]`)
	yamlErrorPattern      = regexp.MustCompile(`(?s)^.*?yaml: (?:line (\d+): )?(.*)`)

	unknownAliasError = regexp.MustCompile(`unknown anchor '(.*)' referenced`)
)

// Split splits a file into documents at the same separators as kubectl. kubectl's own reader is not used, because it
// reports no line numbers and stops at the first error.
func Split(file string, text []byte) (docs []*Document) {
	// text[start:end] is the current document so far, and firstLine is the line on which it starts.
	start := 0
	end := 0
	firstLine := 1
	lineNumber := 1
	for line := range bytes.Lines(text) {
		if rest, ok := bytes.CutPrefix(line, []byte("---")); ok {
			docs = append(docs, splitJSON(file, firstLine, text[start:end])...)
			start = end + len(line)
			firstLine = lineNumber + 1

			// The next document may start on the same line as the separator.
			rest = bytes.TrimSpace(rest)
			if len(rest) > 0 && rest[0] != '#' {
				start = end + len("---")
				firstLine = lineNumber
			}
		} else if string(bytes.TrimRight(line, " \n")) == "..." || bytes.HasPrefix(line, []byte("%YAML ")) {
			// YAML's end marker and its version directive end a document too.
			docs = append(docs, splitJSON(file, firstLine, text[start:end])...)
			start = end + len(line)
			firstLine = lineNumber + 1
		}

		end += len(line)
		lineNumber++
	}
	return append(docs, splitJSON(file, firstLine, text[start:])...)
}

// splitJSON returns one document for each JSON object at the start of text, and one more for any remaining text.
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
		firstLine += bytes.Count(value, []byte("\n"))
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

// IgnoredRest reports text after the first value of a manifest, such as a second {...}. kubectl drops that text
// silently.
func (d *Document) IgnoredRest() *Diagnostic {
	if !earlyEndPattern.Match(d.text) || !d.Mentions("apiVersion") || json.Valid(d.text) {
		return nil
	}

	decoder := yamlnode.NewDecoder(bytes.NewReader(d.text))
	var first yamlnode.Node
	if decoder.Decode(&first) != nil || errors.Is(decoder.Decode(new(yamlnode.Node)), io.EOF) {
		return nil
	}
	return &Diagnostic{
		Position: d.positionAt(first.Line),
		Reason:   `kubectl and minato ignore the text after this object; put a line "---" between objects`,
		Warning:  true,
		Harmless: true,
		Code:     model.ManifestInvalid,
	}
}

// toJSON converts the document to JSON. On failure it also returns the line of the error, relative to the document.
func (d *Document) toJSON() (value []byte, line int, err error) {
	// Valid JSON needs no conversion, unless it has a number such as 80.0. The YAML parser turns that into 80, as kubectl
	// does.
	if json.Valid(d.text) && !integerAsFloatPattern.Match(d.text) {
		return bytes.TrimSpace(d.text), 0, nil
	}

	value, err = yaml.YAMLToJSON(d.text)
	kinds := kindLine.FindAllIndex(d.text, 2)
	templateOffset := bytes.Index(d.text, []byte("{{"))
	looksLikeJSON := bytes.HasPrefix(bytes.TrimSpace(d.text), []byte("{")) && templateOffset < 0

	var syntaxErr *json.SyntaxError
	switch {
	case err == nil && len(kinds) > 1: // kubectl would silently use only the second object
		return nil, d.lineAt(kinds[1][0]), errors.New(`the document has a second "kind"; put a line "---" between objects`)
	case err == nil:
		return value, 0, nil
	case looksLikeJSON && errors.As(json.Unmarshal(d.text, new(json.RawMessage)), &syntaxErr):
		// The text was meant as JSON, so report the JSON parser's error instead of the YAML parser's.
		return nil, d.lineAt(max(0, int(syntaxErr.Offset)-1)), fmt.Errorf("invalid JSON: %w", syntaxErr)
	}

	line, err = d.describeYAMLError(err, templateOffset)
	return nil, line, err
}

// describeYAMLError turns an error of the YAML parser into a helpful message and a line number within the document.
// templateOffset is the offset of the first "{{", or -1.
func (d *Document) describeYAMLError(parseErr error, templateOffset int) (line int, err error) {
	reason := redact.ParseError(parseErr)
	if m := yamlErrorPattern.FindStringSubmatch(reason); m != nil {
		line, _ = strconv.Atoi(m[1]) // 0 if the parser reports no line
		reason = m[2]
	}

	// Report an unrendered template only if "{{" is near the error. Rendered alerts and dashboards contain "{{" too.
	for _, near := range []int{line - 1, line, line + 1} {
		if strings.Contains(d.lineText(near), "{{") {
			return near, errUnrendered
		}
	}
	if line == 0 && templateOffset >= 0 {
		return d.lineAt(templateOffset), errUnrendered
	}

	// The parser reports no line for an unknown alias, so search the text for the alias.
	if m := unknownAliasError.FindStringSubmatch(parseErr.Error()); m != nil {
		offset := bytes.Index(d.text, []byte("*"+m[1]))
		line = d.lineAt(max(0, offset))
	}
	if strings.HasPrefix(strings.TrimLeft(d.lineText(line), " "), "\t") {
		reason = "the line is indented with a tab; use spaces"
	}
	if offset := bytes.Index(d.text, []byte("\u00a0")); offset >= 0 {
		reason += fmt.Sprintf("; line %d has a no-break space, as text from a web page may", d.firstLine+d.lineAt(offset)-1)
	}
	return max(line, 1), errors.New("invalid YAML: " + reason)
}

// lineAt returns the line number, within the document, of a byte offset.
func (d *Document) lineAt(offset int) int { return 1 + bytes.Count(d.text[:offset], []byte("\n")) }

func (d *Document) lineText(number int) string {
	for line := range bytes.Lines(d.text) {
		number--
		if number == 0 {
			return string(line)
		}
	}
	return ""
}
