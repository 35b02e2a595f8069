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

	repoRoot        string                      // of the git repository
	outerNamespace  string                      // of the Target, for the charts of its bases
	lenient         bool                        // a patch need not find its object
	partial         bool                        // something was taken out
	schemaReplaced  bool                        // a kustomization has replaced the schemas
	syntaxProblem   *document.Diagnostic        // of a kustomization that cannot be read
	servedFiles     map[string][]byte           // by path: cleaned kustomizations, and virtual files
	gaps            map[string]UnrenderedSource // by the name of such an object
	patches         []patch                     // those of overlays before those of their bases
	generatorFiles  map[string]bool             // the files of generators, which need not be YAML
	documentsByFile map[string][]*document.Document
}

// ReadFile serves every file that kustomize reads.
func (b *build) ReadFile(path string) ([]byte, error) {
	if text, ok := b.servedFiles[path]; ok {
		return text, nil
	}

	isTarget := filepath.Dir(path) == b.Dir
	generated := isTarget && b.Resources != nil
	if generated && filepath.Base(path) == konfig.DefaultKustomizationFileName() {
		return b.serveKustomization(path, nil, &Kustomization{Resources: b.Resources}, isTarget)
	}
	if (generated && IsKustomizationFile(path)) || !document.IsFile(path) {
		return nil, fs.ErrNotExist
	}

	text, err := b.readText(path)
	if err != nil {
		return nil, err
	}

	b.Files = append(b.Files, path)
	if problem := b.checkAliasExpansion(path, text); problem != nil {
		b.syntaxProblem = problem
		return nil, errors.New(problem.Reason)
	}
	if !IsKustomizationFile(path) {
		return text, nil
	}

	doc := b.firstDocument(path)
	var k Kustomization
	if err := k.Unmarshal(text); err != nil {
		// The library must never get the text itself: with keys such as 1 and "1", its next attempt may succeed.
		if list := foreignObjects(b.loadDocuments(path)); list != nil {
			return list, nil
		}
		_, b.syntaxProblem = doc.JSON()
		if b.syntaxProblem == nil {
			b.syntaxProblem = &document.Diagnostic{Position: doc.Locate(""), Reason: "kustomize cannot read it: " + err.Error()}
		}
		return nil, err
	}
	return b.serveKustomization(path, doc, &k, isTarget)
}

// foreignObjects returns a List of the objects in a file that only has the name of a kustomization, or nil. The library
// can read a List as a resource, but never as a kustomization.
func foreignObjects(documents []*document.Document) []byte {
	var items [][]byte
	for _, d := range documents {
		switch value, _ := d.JSON(); {
		case isForeignAPI(d.Header().APIVersion):
			items = append(items, canonicalJSON(value))
		case string(value) != "null":
			return nil
		}
	}
	return encodeList(items)
}

// CleanedAbs keeps kustomize out of a folder with the name of a virtual file, which it tries if that file has a fault.
func (b *build) CleanedAbs(path string) (filesys.ConfirmedDir, string, error) {
	if _, virtual := b.servedFiles[path]; virtual {
		return "", "", fs.ErrInvalid
	}
	return b.FileSystem.CleanedAbs(path)
}

var anchorPattern, aliasPattern = regexp.MustCompile(`(^|[^&\w])&[^\s&]`), regexp.MustCompile(`\*[^\s*]`)

func hasAlias(text []byte) bool {
	return bytes.IndexByte(text, '&') >= 0 && anchorPattern.Match(text) && aliasPattern.Match(text)
}

// checkAliasExpansion finds aliases that contain themselves or multiply, on which kustomize would use up all memory.
func (b *build) checkAliasExpansion(path string, text []byte) *document.Diagnostic {
	if hasAlias(text) {
		for _, d := range b.loadDocuments(path) {
			if _, problem := d.JSON(); problem != nil && (!b.generatorFiles[path] || d.Mentions("apiVersion")) {
				return problem
			}
		}
	}
	return nil
}

func (b *build) readText(path string) ([]byte, error) {
	if !b.isInRepository(path) {
		return nil, fmt.Errorf("%s is outside the repository", b.DisplayName(path))
	}
	text, err := document.ReadFile(b.DisplayName(path), path)
	if errors.Is(err, document.ErrNotText) && !isYAML(path) { // such as an image for a ConfigMap
		return text, nil
	}
	return text, err
}

func (b *build) isInRepository(path string) bool { return document.IsSafeToRead(b.repoRoot, path) }

// serveKustomization returns the cleaned copy of a kustomization. written is nil if the file does not exist.
func (b *build) serveKustomization(path string, doc *document.Document, k *Kustomization, isTarget bool) ([]byte, error) {
	if doc == nil {
		doc = document.NewRendered([]byte("{}"), path, b.Dir, func(string) document.Position {
			return cmp.Or(b.EditPosition, document.Position{File: b.DisplayName(b.Dir)})
		})
	}
	if isTarget && b.Edit != nil {
		b.Edit(k)
	}
	(&cleaner{b, filepath.Dir(path), doc}).clean(k)
	k.BuildMetadata = []string{types.OriginAnnotations}
	text, err := json.Marshal(k)
	b.servedFiles[path] = text
	return text, err
}

// loadDocuments returns the documents of a file as they are written.
func (b *build) loadDocuments(file string) []*document.Document {
	docs, known := b.documentsByFile[file]
	if !known && document.IsFile(file) {
		text, _ := b.readText(file) // kustomize has reported the error
		docs = document.Split(b.DisplayName(file), text)
		b.documentsByFile[file] = docs
	}
	return docs
}

// firstDocument returns the first document of a file that is more than a comment.
func (b *build) firstDocument(file string) *document.Document {
	for _, d := range b.loadDocuments(file) {
		if value, _ := d.JSON(); string(value) != "null" {
			return d
		}
	}
	return document.Split(b.DisplayName(file), []byte("{}"))[0]
}
