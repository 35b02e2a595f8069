// Package kustomize renders kustomizations with the kustomize library, without network access and without plugins.
//
// The library has no offline mode: it clones and downloads whatever a kustomization refers to. It is therefore given a
// file system that serves only cleaned copies of the kustomizations. A removed source of objects is replaced by a
// placeholder object, and reported as an UnrenderedSource.
package kustomize

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"sigs.k8s.io/kustomize/api/konfig"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/api/resmap"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/kustomize/kyaml/openapi"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
)

// Kustomization is the content of a kustomization.yaml.
type Kustomization = types.Kustomization

// Patch is an element of a kustomization's "patches" field.
type Patch = types.Patch

// Label is an element of a kustomization's "labels" field.
type Label = types.Label

// Target describes what to render. All paths in this package are absolute.
type Target struct {
	Dir string
	// Resources lists the files and directories to render if Dir has no kustomization.
	Resources []string
	// Objects are rendered in addition to Resources. It may be empty.
	Objects []*document.Document
	// EditPosition is where the changes made by Edit are defined, for diagnostics. It may be zero.
	EditPosition document.Position
	// Helm renders the helmCharts field. It may be nil.
	Helm *helm.Renderer
	// RootDir limits which files may be read if Dir is not in a git repository. It is set only when Helm is used.
	RootDir string
	// Tree limits which files may be read when two checkouts are compared. It may be zero.
	Tree document.Tree
	// Edit modifies the kustomization before rendering, as Flux and Argo CD do. It may be nil.
	Edit func(*Kustomization)
	// DisplayName converts an absolute path to the form shown in messages.
	DisplayName func(path string) string
}

// UnrenderedSource is a source of objects that was skipped, such as a remote base.
type UnrenderedSource struct {
	Source    string // such as "the remote base URL"
	Namespace string // empty if the objects may be in any namespace
	Release   string // the Helm release name, for a chart
}

// Result is the output of Render. If kustomize fails, Documents is empty and the last of the Problems gives the reason.
type Result struct {
	Documents  []*document.Document
	Unrendered []UnrenderedSource
	Problems   []document.Diagnostic
	Files      []string // the files that were read
	Failed     bool
}

// FindFile returns the path of the kustomization file in dir, or "".
func FindFile(dir string) string {
	for _, name := range konfig.RecognizedKustomizationFileNames() {
		if file := filepath.Join(dir, name); document.IsFile(file) {
			return file
		}
	}
	return ""
}

// IsKustomizationFile reports whether a file has the name of a kustomization.
func IsKustomizationFile(path string) bool {
	return slices.Contains(konfig.RecognizedKustomizationFileNames(), filepath.Base(path))
}

// Outline summarizes a kustomization without rendering it.
type Outline struct {
	// IsOtherKind is true if the file is only named like a kustomization, but holds another kind such as a Flux
	// Kustomization.
	IsOtherKind bool
	// IsComponent is true for a Component, which only modifies the kustomizations that include it.
	IsComponent bool
	// Dependencies lists the paths of its resources, components and plugin configurations.
	Dependencies []string
	// Patches lists the paths of its patch files.
	Patches []string
}

// ReadOutline returns the outline of a kustomization file. It ignores errors and returns whatever it could parse.
func ReadOutline(tree document.Tree, file string) (outline Outline) {
	if !tree.Contains(file) {
		return outline
	}

	text, _ := document.ReadFile(file, file) // Render reports the error
	for _, d := range document.Split(file, text) {
		value, _ := d.JSON()
		k := document.DecodeLenient[Kustomization](value)
		outline.IsOtherKind = outline.IsOtherKind || isNonKustomizeAPI(k.APIVersion)
		outline.IsComponent = outline.IsComponent || k.Kind == types.ComponentKind

		k.FixKustomization()
		for _, entry := range slices.Concat(k.Resources, k.Components, k.Transformers, k.Generators) {
			outline.Dependencies = append(outline.Dependencies, resolvePath(filepath.Dir(file), entry))
		}
		outline.Patches = append(outline.Patches, patchFiles(filepath.Dir(file), k)...)
	}
	return outline
}

// isNonKustomizeAPI reports whether apiVersion is set and belongs to an API other than kustomize's.
func isNonKustomizeAPI(apiVersion string) bool {
	return apiVersion != "" && !strings.HasPrefix(apiVersion, "kustomize.config.k8s.io/")
}

// libraryMu serializes calls into kustomize, which keeps its OpenAPI schemas in global variables.
var libraryMu sync.Mutex

// Render is the equivalent of `kustomize build`, without the restriction to files below the kustomization's directory.
func Render(t Target) Result {
	libraryMu.Lock()
	defer libraryMu.Unlock()

	b := newBuild(t)
	objects, err := b.run()
	if err != nil && b.hasSkippedParts {
		// The error may come from a patch for an object of a skipped source. Retry, and allow patches that match nothing.
		b = newBuild(t)
		b.allowUnmatchedPatches = true
		objects, err = b.run()
	}
	if err == nil {
		err = b.collectDocuments(objects)
	}

	if err != nil {
		problem := b.describeFailure(err)
		problem.Warning = problem.Warning || problem.Reason == document.ReasonUnrendered
		b.Documents = nil
		b.Failed = true
		b.Problems = append(b.Problems, problem)
	}
	return b.Result
}

func newBuild(t Target) *build {
	return &build{
		FileSystem:           filesys.MakeFsOnDisk(),
		Target:               t,
		repoRoot:             cmp.Or(t.Tree.Root(t.Dir), t.RootDir),
		inMemoryFiles:        map[string][]byte{},
		parsedFiles:          map[string]bool{},
		generatorFiles:       map[string]bool{},
		documentsByFile:      map[string][]*document.Document{},
		sourcesByPlaceholder: map[string]UnrenderedSource{},
	}
}

// run calls kustomize and converts a panic in the library into an error.
func (b *build) run() (objects resmap.ResMap, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("it has crashed: %v", r)
		}
		if b.schemaReplaced {
			openapi.ResetOpenAPI()
		}
	}()

	options := krusty.MakeDefaultOptions() // the defaults disable plugins and Helm
	options.LoadRestrictions = types.LoadRestrictionsNone
	return krusty.MakeKustomizer(options).Run(b, b.Dir)
}

// collectDocuments converts kustomize's output into b.Documents, and the placeholder objects in it into b.Unrendered.
func (b *build) collectDocuments(objects resmap.ResMap) error {
	for _, o := range objects.Resources() {
		if o.GetKind() == "CustomResourceDefinition" { // CRDs are large and do not affect connections
			continue
		}

		if o.GetApiVersion() == placeholderAPIVersion {
			skipped := b.sourcesByPlaceholder[o.GetAnnotations()[placeholderAnnotation]]
			skipped.Namespace = o.GetNamespace()
			b.Unrendered = append(b.Unrendered, skipped)
			continue
		}

		origin, _ := o.GetOrigin() // ignore the error: a patch may have overwritten the origin annotation
		if err := o.SetOrigin(nil); err != nil {
			return err
		}

		value, err := o.MarshalJSON()
		if err != nil {
			return fmt.Errorf("convert %s %s: %w", o.GetKind(), o.GetName(), err)
		}

		file := ""
		if origin != nil {
			file = resolvePath(b.Dir, cmp.Or(origin.Path, origin.ConfiguredIn))
		}

		locator := &fieldLocator{b, file, value}
		d := document.NewRendered(value, cmp.Or(file, b.Dir), b.Dir, locator.locate)
		if written := b.documentsByFile[file]; len(written) > 0 {
			d.Chart = written[0].Chart
		}
		d.FoundInDirectory = true
		b.Documents = append(b.Documents, d)
	}
	return nil
}

func isYAML(file string) bool {
	return strings.HasSuffix(file, ".yaml") || strings.HasSuffix(file, ".yml")
}

func resolvePath(dir, entry string) string {
	if filepath.IsAbs(entry) {
		return filepath.Clean(entry)
	}
	return filepath.Join(dir, entry)
}
