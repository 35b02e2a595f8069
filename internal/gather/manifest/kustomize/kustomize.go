// Package kustomize renders kustomizations with kustomize's own library, without a network and without plugins.
//
// The library has no switch for that: it clones and downloads whatever a kustomization names. So it reads through a
// file system that gives it only cleaned copies of kustomizations. Each part that was taken out leaves a Gap.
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

// Patch is an element of its patches.
type Patch = types.Patch

// Label is an element of its labels.
type Label = types.Label

// Target is something to render. All paths of this package are absolute.
type Target struct {
	Dir string
	// Resources are the files and folders to render if Folder has no kustomization.
	Resources []string
	// Objects are rendered with the Resources, and At is the place of the Edit for them. Both may be empty.
	Objects      []*document.Document
	EditPosition document.Position
	// Helm renders helmCharts. It may be nil. With it, all files must be below the folder Bound, even without git.
	Helm    *helm.Renderer
	RootDir string
	// Edit changes the kustomization first, as Flux and Argo CD do. It may be nil.
	Edit func(*Kustomization)
	// DisplayName returns the name under which the user knows a file.
	DisplayName func(path string) string
}

// UnrenderedSource stands for objects that were not rendered.
type UnrenderedSource struct {
	Source    string // such as "the remote base URL"
	Namespace string // empty if the objects may be in any namespace
	Release   string // the name of a chart's release
}

// Result is a rendered Target. If kustomize fails, it has no Documents, and the last of the Problems says why.
type Result struct {
	Documents  []*document.Document
	Unrendered []UnrenderedSource
	Problems   []document.Diagnostic
	Files      []string // that it consists of
	Failed     bool
}

// FindFile returns the kustomization of a folder, or "".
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

// Outline is what a kustomization tells without being rendered.
type Outline struct {
	// IsOtherKind says that the file is another object with that file name, such as a Kustomization of Flux.
	IsOtherKind bool
	// IsComponent says that it only changes the kustomizations that name it.
	IsComponent bool
	// Dependencies has the files and folders with its objects, components and plugins.
	Dependencies []string
	// Patches has the files with its patches.
	Patches []string
}

// ReadOutline reads a kustomization as far as it can.
func ReadOutline(file string) (outline Outline) {
	if !document.IsSafeToRead(document.GitRoot(file), file) {
		return outline
	}

	text, _ := document.ReadFile(file, file) // Render reports the error
	for _, d := range document.Split(file, text) {
		value, _ := d.JSON()
		k := document.DecodeLenient[Kustomization](value)
		outline.IsOtherKind = outline.IsOtherKind || isForeignAPI(k.APIVersion)
		outline.IsComponent = outline.IsComponent || k.Kind == types.ComponentKind
		k.FixKustomization()
		for _, entry := range slices.Concat(k.Resources, k.Components, k.Transformers, k.Generators) {
			outline.Dependencies = append(outline.Dependencies, resolvePath(filepath.Dir(file), entry))
		}
		outline.Patches = append(outline.Patches, patchFiles(filepath.Dir(file), k)...)
	}
	return outline
}

func isForeignAPI(apiVersion string) bool {
	return apiVersion != "" && !strings.HasPrefix(apiVersion, "kustomize.config.k8s.io/")
}

// libraryMu guards the schemas, which kustomize keeps in global variables.
var libraryMu sync.Mutex

// Render does what `kustomize build` does, without its limit on files outside a kustomization's folder.
func Render(t Target) Result {
	libraryMu.Lock()
	defer libraryMu.Unlock()

	b := newBuild(t, false)
	objects, err := b.run()
	if err != nil && b.partial { // a patch may be for an object of a Gap
		b = newBuild(t, true)
		objects, err = b.run()
	}
	if err == nil {
		err = b.collectDocuments(objects)
	}

	if err != nil {
		problem := b.describeFailure(err)
		problem.Warning = problem.Warning || problem.Reason == document.ReasonUnrendered
		b.Documents, b.Failed, b.Problems = nil, true, append(b.Problems, problem)
	}
	return b.Result
}

func newBuild(t Target, lenient bool) *build {
	return &build{
		FileSystem:      filesys.MakeFsOnDisk(),
		Target:          t,
		repoRoot:        cmp.Or(document.GitRoot(t.Dir), t.RootDir),
		lenient:         lenient,
		servedFiles:     map[string][]byte{},
		generatorFiles:  map[string]bool{},
		documentsByFile: map[string][]*document.Document{},
		gaps:            map[string]UnrenderedSource{},
	}
}

func (b *build) run() (objects resmap.ResMap, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("it has crashed: %v", r)
		}
		if b.schemaReplaced {
			openapi.ResetOpenAPI()
		}
	}()
	options := krusty.MakeDefaultOptions() // these allow no plugins and no Helm
	options.LoadRestrictions = types.LoadRestrictionsNone
	return krusty.MakeKustomizer(options).Run(b, b.Dir)
}

func (b *build) collectDocuments(objects resmap.ResMap) error {
	for _, o := range objects.Resources() {
		if o.GetKind() == "CustomResourceDefinition" { // they are large, and no connection depends on them
			continue
		}

		if o.GetApiVersion() == gapVersion {
			gap := b.gaps[o.GetAnnotations()[gapAnnotation]]
			gap.Namespace = o.GetNamespace()
			b.Unrendered = append(b.Unrendered, gap)
			continue
		}

		origin, _ := o.GetOrigin() // a patch may have replaced the annotation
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
		d.Discovered, b.Documents = true, append(b.Documents, d)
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
