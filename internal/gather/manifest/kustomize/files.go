package kustomize

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"

	"sigs.k8s.io/kustomize/api/konfig"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"

	"minato/internal/gather/manifest/document"
)

// build is one run of kustomize, and the file system that it reads.
type build struct {
	filesys.FileSystem
	Target
	Result

	top            string                      // of the git repository
	outerNamespace string                      // of the Target, for the charts of its bases
	forgiving      bool                        // a patch need not find its object
	partial        bool                        // something was taken out
	ownSchema      bool                        // a kustomization has replaced the schemas
	fault          *document.Diagnostic        // of a kustomization that cannot be read
	served         map[string][]byte           // by path: cleaned kustomizations, and virtual files
	gaps           map[string]UnrenderedSource // by the name of such an object
	patches        []patch                     // those of overlays before those of their bases
	opaque         map[string]bool             // the files of generators, which need not be YAML
	written        map[string][]*document.Document
}

// ReadFile serves every file that kustomize reads.
func (b *build) ReadFile(path string) ([]byte, error) {
	if text, ok := b.served[path]; ok {
		return text, nil
	}

	own := filepath.Dir(path) == b.Dir
	generated := own && b.Resources != nil
	if generated && filepath.Base(path) == konfig.DefaultKustomizationFileName() {
		return b.serve(path, nil, &Kustomization{Resources: b.Resources}, own)
	}
	if (generated && IsKustomizationFile(path)) || !document.IsFile(path) {
		return nil, fs.ErrNotExist
	}

	text, err := b.read(path)
	if err != nil {
		return nil, err
	}

	b.Files = append(b.Files, path)
	if fault := b.expansionFault(path, text); fault != nil {
		b.fault = fault
		return nil, errors.New(fault.Reason)
	}
	if !IsKustomizationFile(path) {
		return text, nil
	}

	written := b.firstOf(path)
	var k Kustomization
	if err := k.Unmarshal(text); err != nil {
		// The library must never get the text itself: with keys such as 1 and "1", its next attempt may succeed.
		if list := foreignObjects(b.documentsOf(path)); list != nil {
			return list, nil
		}
		_, b.fault = written.JSON()
		if b.fault == nil {
			b.fault = &document.Diagnostic{Position: written.Locate(""), Reason: "kustomize cannot read it: " + err.Error()}
		}
		return nil, err
	}
	return b.serve(path, written, &k, own)
}

// foreignObjects returns a List of the objects in a file that only has the name of a kustomization, or nil. The library
// can read a List as a resource, but never as a kustomization.
func foreignObjects(documents []*document.Document) []byte {
	var items [][]byte
	for _, d := range documents {
		switch value, _ := d.JSON(); {
		case isForeign(d.Header().APIVersion):
			items = append(items, canonical(value))
		case string(value) != "null":
			return nil
		}
	}
	return listOf(items)
}

// CleanedAbs keeps kustomize out of a folder with the name of a virtual file, which it tries if that file has a fault.
func (b *build) CleanedAbs(path string) (filesys.ConfirmedDir, string, error) {
	if _, virtual := b.served[path]; virtual {
		return "", "", fs.ErrInvalid
	}
	return b.FileSystem.CleanedAbs(path)
}

var anchor, alias = regexp.MustCompile(`(^|[^&\w])&[^\s&]`), regexp.MustCompile(`\*[^\s*]`)

func hasAlias(text []byte) bool {
	return bytes.IndexByte(text, '&') >= 0 && anchor.Match(text) && alias.Match(text)
}

// expansionFault finds aliases that contain themselves or multiply, on which kustomize would use up all memory.
func (b *build) expansionFault(path string, text []byte) *document.Diagnostic {
	if hasAlias(text) {
		for _, d := range b.documentsOf(path) {
			if _, problem := d.JSON(); problem != nil && (!b.opaque[path] || d.Mentions("apiVersion")) {
				return problem
			}
		}
	}
	return nil
}

func (b *build) read(path string) ([]byte, error) {
	if !b.inside(path) {
		return nil, fmt.Errorf("%s is outside the repository", b.DisplayName(path))
	}
	text, err := document.ReadFile(b.DisplayName(path), path)
	if errors.Is(err, document.ErrNotText) && !isYAML(path) { // such as an image for a ConfigMap
		return text, nil
	}
	return text, err
}

func (b *build) inside(path string) bool { return document.IsSafeToRead(b.top, path) }

// serve returns the cleaned copy of a kustomization. written is nil if the file does not exist.
func (b *build) serve(path string, written *document.Document, k *Kustomization, own bool) ([]byte, error) {
	if written == nil {
		written = document.NewRendered([]byte("{}"), path, b.Dir, func(string) document.Position {
			return cmp.Or(b.EditPosition, document.Position{File: b.DisplayName(b.Dir)})
		})
	}
	if own && b.Edit != nil {
		b.Edit(k)
	}
	(&cleaner{b, filepath.Dir(path), written}).clean(k)
	k.BuildMetadata = []string{types.OriginAnnotations}
	text, err := json.Marshal(k)
	b.served[path] = text
	return text, err
}

// documentsOf returns the documents of a file as they are written.
func (b *build) documentsOf(file string) []*document.Document {
	all, known := b.written[file]
	if !known && document.IsFile(file) {
		text, _ := b.read(file) // kustomize has reported the error
		all = document.Split(b.DisplayName(file), text)
		b.written[file] = all
	}
	return all
}

// firstOf returns the first document of a file that is more than a comment.
func (b *build) firstOf(file string) *document.Document {
	for _, d := range b.documentsOf(file) {
		if value, _ := d.JSON(); string(value) != "null" {
			return d
		}
	}
	return document.Split(b.DisplayName(file), []byte("{}"))[0]
}
