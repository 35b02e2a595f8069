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

// build holds the state of one kustomize run. It also implements the file system that kustomize reads from.
type build struct {
	filesys.FileSystem
	Target
	Result

	repoRoot              string // files outside this directory are not read
	topLevelNamespace     string // the default namespace for charts in bases
	allowUnmatchedPatches bool
	hasSkippedParts       bool
	schemaReplaced        bool                        // a kustomization replaced the OpenAPI schemas
	syntaxProblem         *document.Diagnostic        // why a file could not be parsed
	inMemoryFiles         map[string][]byte           // cleaned kustomizations and virtual files, by path
	sourcesByPlaceholder  map[string]UnrenderedSource // by the placeholder object's name
	patches               []patch                     // overlay patches come before base patches
	generatorFiles        map[string]bool             // inputs of generators, which need not be YAML
	parsedFiles           map[string]bool             // resources and patches, even if generators use them too
	documentsByFile       map[string][]*document.Document
}

// ReadFile implements filesys.FileSystem. It returns a cleaned copy in place of each kustomization.
func (b *build) ReadFile(path string) ([]byte, error) {
	if text, ok := b.inMemoryFiles[path]; ok {
		return text, nil
	}

	// If Target.Resources is set, generate the top-level kustomization.yaml from it, and hide the real kustomization files
	// in that directory.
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
		b.reportIgnoredText(path, text)
		return text, nil
	}

	doc := b.firstDocument(path)
	var k Kustomization
	if err := k.Unmarshal(text); err != nil {
		// Never give kustomize the uncleaned text, even though it failed to parse here. With YAML keys such as 1 and "1",
		// parsing is not deterministic, so kustomize's own attempt may succeed.
		if list := listOfNonKustomizeObjects(b.loadDocuments(path)); list != nil {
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

func (b *build) mustBeYAML(path string) bool { return b.parsedFiles[path] || !b.generatorFiles[path] }

// reportIgnoredText reports the objects of a resource that kustomize drops, because no "---" precedes them.
func (b *build) reportIgnoredText(path string, text []byte) {
	if !b.mustBeYAML(path) {
		return
	}
	for _, d := range document.Split(b.DisplayName(path), text) {
		if rest := d.IgnoredRest(); rest != nil {
			b.Problems = append(b.Problems, *rest)
		}
	}
}

// listOfNonKustomizeObjects handles a file that is named like a kustomization but holds other objects. It returns the
// documents as a v1 List, which kustomize accepts as a resource but never as a kustomization. It returns nil if any
// document belongs to kustomize's API.
func listOfNonKustomizeObjects(documents []*document.Document) []byte {
	var items [][]byte
	for _, d := range documents {
		value, _ := d.JSON()
		switch {
		case isNonKustomizeAPI(d.Header().APIVersion):
			items = append(items, canonicalJSON(value))
		case string(value) != "null":
			return nil
		}
	}
	return encodeList(items)
}

// CleanedAbs implements filesys.FileSystem. It fails for in-memory files. If such a file is invalid, kustomize retries
// its path as a directory, and must not find a real directory of that name.
func (b *build) CleanedAbs(path string) (filesys.ConfirmedDir, string, error) {
	if _, virtual := b.inMemoryFiles[path]; virtual {
		return "", "", fs.ErrInvalid
	}
	return b.FileSystem.CleanedAbs(path)
}

// These patterns match YAML anchors (&name) and aliases (*name).
var (
	anchorPattern = regexp.MustCompile(`(^|[^&\w])&[^\s&]`)
	aliasPattern  = regexp.MustCompile(`\*[^\s*]`)
)

func hasAlias(text []byte) bool {
	return bytes.IndexByte(text, '&') >= 0 && anchorPattern.Match(text) && aliasPattern.Match(text)
}

// checkAliasExpansion returns a problem if a file with YAML aliases fails to parse. This catches recursive or
// exponentially expanding aliases, on which kustomize would run out of memory.
func (b *build) checkAliasExpansion(path string, text []byte) *document.Diagnostic {
	if !b.mustBeYAML(path) || !hasAlias(text) {
		return nil
	}
	for _, d := range b.loadDocuments(path) {
		if _, problem := d.JSON(); problem != nil {
			return problem
		}
	}
	return nil
}

// readText reads a file within the repository. Binary content is an error only in YAML files.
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

func (b *build) isInRepository(path string) bool {
	return document.IsSafeToRead(b.repoRoot, path) && !b.Tree.Hides(path)
}

// serveKustomization cleans k and returns it as the content of path. doc is the kustomization as written, or nil if it
// is generated. isTarget is true for the top-level kustomization.
func (b *build) serveKustomization(
	path string, doc *document.Document, k *Kustomization, isTarget bool,
) ([]byte, error) {
	if doc == nil {
		doc = document.NewRendered([]byte("{}"), path, b.Dir, func(string) document.Position {
			return cmp.Or(b.EditPosition, document.Position{File: b.DisplayName(b.Dir)})
		})
	}
	if isTarget && b.Edit != nil {
		b.Edit(k)
	}

	c := &cleaner{build: b, dir: filepath.Dir(path), kustomizationDoc: doc}
	c.cleanKustomization(k)
	k.BuildMetadata = []string{types.OriginAnnotations}

	text, err := json.Marshal(k)
	b.inMemoryFiles[path] = text
	return text, err
}

// loadDocuments returns the original documents of a file, which it reads on first use.
func (b *build) loadDocuments(file string) []*document.Document {
	docs, known := b.documentsByFile[file]
	if !known && document.IsFile(file) {
		text, _ := b.readText(file) // kustomize has reported the error
		docs = document.Split(b.DisplayName(file), text)
		b.documentsByFile[file] = docs
	}
	return docs
}

// firstDocument returns the first non-empty document of a file, or an empty placeholder if there is none.
func (b *build) firstDocument(file string) *document.Document {
	for _, d := range b.loadDocuments(file) {
		if value, _ := d.JSON(); string(value) != "null" {
			return d
		}
	}
	return document.Split(b.DisplayName(file), []byte("{}"))[0]
}
