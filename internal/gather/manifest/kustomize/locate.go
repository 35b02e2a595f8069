package kustomize

import (
	"bytes"
	"cmp"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/kustomize/api/types"

	"minato/internal/gather/manifest/document"
)

// patch records one document of a patch, and where it is defined.
type patch struct {
	*document.Document
	target              *types.Selector    // nil if the patch selects its object by its own kind and name
	parentKustomization *document.Document // the kustomization that contains an inline patch; nil for a patch file
	field               string             // an inline patch's field in parentKustomization
	text                string             // the text of an inline patch, as it appears in kustomize's errors
}

// mayChange reports whether the patch may apply to a rendered object. Names match by substring, because a prefix or
// suffix may have been added after patching.
func (p patch) mayChange(o document.Header) bool {
	if p.target == nil {
		return p.Header().Kind == o.Kind && strings.Contains(o.Metadata.Name, p.Header().Metadata.Name)
	}
	kind, _ := regexp.MatchString("^(?:"+cmp.Or(p.target.Kind, ".*")+")$", o.Kind) // kustomize validated both patterns
	name, _ := regexp.MatchString(p.target.Name, o.Metadata.Name)
	return kind && name
}

// fieldLocator finds the source positions of a rendered object's fields. kustomize itself records only the source file.
type fieldLocator struct {
	*build
	sourceFile   string
	renderedJSON []byte
}

// locate returns the position of a field in the object's source file, or in the patch that changed the field.
func (r *fieldLocator) locate(field string) document.Position {
	header := document.DecodeLenient[document.Header](r.renderedJSON)
	original := r.originalDocument(header)
	// A ConfigMap whose source document has another kind was made by a configMapGenerator.
	if key, ok := strings.CutPrefix(field, "data["); ok && original.Header().Kind != header.Kind {
		value := document.DecodeLenient[string](original.WithContent(r.renderedJSON).Field(field))
		position := r.locateGeneratedKey(header.Metadata.Name, strings.TrimSuffix(key, "]"), value)
		return cmp.Or(position, original.Locate(field))
	}

	path := strings.FieldsFunc(document.DottedPath(field), func(c rune) bool { return c == '.' })
	renderedValue := valueAt(original.WithContent(r.renderedJSON), field)
	if len(path) == 0 || bytes.Equal(renderedValue, valueAt(original, field)) {
		return original.Locate(field)
	}

	// The field was changed. Search the patches for its key and its new value.
	keys := slices.DeleteFunc(path, isListIndex)
	key := keys[len(keys)-1]
	value := strings.Trim(string(renderedValue), `"`)
	parent := keys[max(0, len(keys)-2)]

	if position, found := r.locateInPatches(header, parent, key, value); found {
		return position
	}
	// A patch may have only moved an env variable to another list index. The variable's value is then still in the
	// original document.
	if position, found := original.FindLine(key, value); found && key == "value" {
		return position
	}
	// No patch contains the new value, so fall back to any patch that contains the key.
	if position, found := r.locateInPatches(header, parent, key); found {
		return position
	}
	return original.Locate(field)
}

func isListIndex(key string) bool {
	_, err := strconv.Atoi(key)
	return err == nil
}

// locateGeneratedKey returns the source of a key in a generated ConfigMap: either the line that assigns the value, or a
// whole file.
func (r *fieldLocator) locateGeneratedKey(name, key, value string) document.Position {
	for _, kustomization := range append([]string{r.sourceFile}, r.Files...) {
		if !IsKustomizationFile(kustomization) {
			continue
		}

		k := document.DecodeLenient[Kustomization](r.firstDocument(kustomization).Field(""))
		for _, g := range k.ConfigMapGenerator {
			// KEY=VALUE may be in one of the generator's env files, or among the literals in the kustomization itself.
			for _, file := range append(g.EnvSources, filepath.Base(kustomization)) {
				doc := r.firstDocument(resolvePath(filepath.Dir(kustomization), file))
				position, found := doc.FindLine(key+"=", value)
				if found && strings.Contains(name, g.Name) {
					return position
				}
			}
		}
	}

	if file := GeneratorFile(r.sourceFile, name, key); file != "" {
		return document.Position{File: r.DisplayName(file)}
	}
	return document.Position{}
}

// locateInPatches searches the patches that may apply to object o, and returns the first line that contains all words.
// The patch must also mention the field's parent key, because a key such as "name" occurs in nearly every patch.
func (r *fieldLocator) locateInPatches(o document.Header, parent string, words ...string) (document.Position, bool) {
	for _, p := range r.patches {
		position, found := p.FindLine(words...)
		if !found || !p.mayChange(o) || !p.Mentions(parent) {
			continue
		}
		if p.parentKustomization != nil {
			return p.parentKustomization.Locate(p.field), true
		}
		return position, true
	}
	return document.Position{}, false
}

// originalDocument returns the document that an object was rendered from, or else the first document of its file.
func (r *fieldLocator) originalDocument(o document.Header) *document.Document {
	best := r.closestDocument(o, r.sourceFile)
	if best == nil { // a patch may have overwritten the origin annotation
		best = r.closestDocument(o, r.Files...)
	}
	if best == nil {
		return r.firstDocument(cmp.Or(r.sourceFile, FindFile(r.Dir), r.Dir))
	}
	return best
}

// closestDocument finds the document in files that the rendered object o most likely came from, or nil. kustomize may
// have added a prefix or suffix to o's name, so it picks the document of o's kind with the longest name contained in
// o's. On a tie, it prefers o's namespace.
func (r *fieldLocator) closestDocument(o document.Header, files ...string) (best *document.Document) {
	for _, file := range files {
		for _, d := range r.loadDocuments(file) {
			h := d.Header()
			name := h.Metadata.Name
			if h.Kind != o.Kind || !strings.Contains(o.Metadata.Name, name) {
				continue
			}
			if best == nil {
				best = d
				continue
			}

			bestName := best.Header().Metadata.Name
			if len(name) > len(bestName) || (name == bestName && h.Metadata.Namespace == o.Metadata.Namespace) {
				best = d
			}
		}
	}
	return best
}

// valueAt returns the JSON value of a field, with map keys sorted for comparison. It returns nil if the field is
// absent.
func valueAt(d *document.Document, field string) []byte {
	value := d.Field(field)
	if bytes.HasPrefix(value, []byte("{")) {
		return canonicalJSON(value)
	}
	return value
}

// GeneratorFile returns the file from which a kustomization generates a ConfigMap key, or "". The ConfigMap's name may
// include a hash suffix.
func GeneratorFile(kustomization, name, key string) string {
	if !IsKustomizationFile(kustomization) || !document.IsFile(kustomization) {
		return ""
	}

	text, _ := document.ReadFile(kustomization, kustomization) // Render has read it before
	for _, d := range document.Split(kustomization, text) {
		for _, g := range document.DecodeLenient[Kustomization](d.Field("")).ConfigMapGenerator {
			for _, entry := range g.FileSources {
				if entryKey, path := splitFileSource(entry); entryKey == key && strings.Contains(name, g.Name) {
					return resolvePath(filepath.Dir(kustomization), path)
				}
			}
		}
	}
	return ""
}
