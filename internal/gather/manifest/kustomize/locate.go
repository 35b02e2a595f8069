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

// patch is one document of a patch.
type patch struct {
	*document.Document
	target *types.Selector    // nil if the document names its object
	inline *document.Document // the kustomization that contains it; nil if it has a file
	field  string             // of that kustomization
	text   string             // of the whole inline patch, as kustomize quotes it
}

// mayChange reports whether the patch may be for an object. Prefixes and suffixes may have changed its name since.
func (p patch) mayChange(o document.Header) bool {
	if p.target == nil {
		return p.Header().Kind == o.Kind && strings.Contains(o.Metadata.Name, p.Header().Metadata.Name)
	}
	kind, _ := regexp.MatchString("^(?:"+cmp.Or(p.target.Kind, ".*")+")$", o.Kind) // kustomize has checked both
	name, _ := regexp.MatchString(p.target.Name, o.Metadata.Name)
	return kind && name
}

// fieldLocator finds the places that the fields of an object come from. kustomize itself only tells the file.
type fieldLocator struct {
	*build
	file  string
	value []byte
}

// locate returns the place of a field in the object's own file, unless a patch has changed the field.
func (r *fieldLocator) locate(field string) document.Position {
	header := document.DecodeLenient[document.Header](r.value)
	original := r.originalDocument(header)
	if key, ok := strings.CutPrefix(field, "data["); ok && original.Header().Kind != header.Kind {
		return cmp.Or(r.locateGeneratedKey(header.Metadata.Name, strings.TrimSuffix(key, "]"),
			document.DecodeLenient[string](original.WithContent(r.value).Field(field))), original.Locate(field))
	}

	path := strings.FieldsFunc(document.DottedPath(field), func(c rune) bool { return c == '.' })
	renderedValue := valueAt(original.WithContent(r.value), field)
	if len(path) == 0 || bytes.Equal(renderedValue, valueAt(original, field)) {
		return original.Locate(field)
	}

	keys := slices.DeleteFunc(path, func(key string) bool { _, err := strconv.Atoi(key); return err == nil })
	key := keys[len(keys)-1]
	value := strings.Trim(string(renderedValue), `"`)
	parent := keys[max(0, len(keys)-2)]
	if position, found := r.locateInPatches(header, parent, key, value); found {
		return position
	}
	if position, found := original.FindLine(key, value); found && key == "value" { // a patch has moved the variable in its list
		return position
	}
	if position, found := r.locateInPatches(header, parent, key); found {
		return position
	}
	return original.Locate(field)
}

// locateGeneratedKey returns the source of a key of a generated ConfigMap: the line that assigns the value, or a whole file.
func (r *fieldLocator) locateGeneratedKey(name, key, value string) document.Position {
	for _, kustomization := range slices.DeleteFunc(append([]string{r.file}, r.Files...),
		func(file string) bool { return !IsKustomizationFile(file) }) {
		for _, g := range document.DecodeLenient[Kustomization](r.firstDocument(kustomization).Field("")).ConfigMapGenerator {
			for _, file := range append(g.EnvSources, filepath.Base(kustomization)) {
				position, found := r.firstDocument(resolvePath(filepath.Dir(kustomization), file)).FindLine(key+"=", value)
				if found && strings.Contains(name, g.Name) {
					return position
				}
			}
		}
	}

	if file := GeneratorFile(r.file, name, key); file != "" {
		return document.Position{File: r.DisplayName(file)}
	}
	return document.Position{}
}

// locateInPatches returns the first line with some words in the patches of an object. Nearly every patch has a name, so the
// key of the parent must be there too.
func (r *fieldLocator) locateInPatches(o document.Header, parent string, words ...string) (document.Position, bool) {
	for _, p := range r.patches {
		switch position, found := p.FindLine(words...); {
		case !found || !p.mayChange(o) || !p.Mentions(parent):
		case p.inline != nil:
			return p.inline.Locate(p.field), true
		default:
			return position, true
		}
	}
	return document.Position{}, false
}

// originalDocument returns the document that an object was rendered from, or else the start of its file.
func (r *fieldLocator) originalDocument(o document.Header) *document.Document {
	best := r.closestDocument(o, r.file)
	if best == nil { // a patch may have replaced the annotation with the origin
		best = r.closestDocument(o, r.Files...)
	}
	if best == nil {
		return r.firstDocument(cmp.Or(r.file, FindFile(r.Dir), r.Dir))
	}
	return best
}

// closestDocument returns the document of some files whose name is the longest part of an object's name, or nil.
func (r *fieldLocator) closestDocument(o document.Header, files ...string) (best *document.Document) {
	for _, file := range files {
		for _, d := range r.loadDocuments(file) {
			name := d.Header().Metadata.Name
			if d.Header().Kind == o.Kind && strings.Contains(o.Metadata.Name, name) &&
				(best == nil || len(name) > len(best.Header().Metadata.Name) ||
					(name == best.Header().Metadata.Name && d.Header().Metadata.Namespace == o.Metadata.Namespace)) {
				best = d
			}
		}
	}
	return best
}

// valueAt returns a field with sorted keys; nil if there is none.
func valueAt(d *document.Document, field string) []byte {
	value := d.Field(field)
	if bytes.HasPrefix(value, []byte("{")) {
		return canonicalJSON(value)
	}
	return value
}

// GeneratorFile returns the file that a kustomization puts at a key of a ConfigMap, or "". name may have a suffix.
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
