package repository

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/gather/manifest/kustomize"
)

// scanner finds and caches the files of an Input. Its paths are absolute, with symlinks to directories resolved.
type scanner struct {
	cwd                   string
	tree                  document.Tree
	isExcluded            func(inputDir, path string) bool
	paths                 []inputPath
	userNamedFiles        map[string]bool              // files that the user named explicitly
	kustomizationOutlines map[string]kustomize.Outline // by kustomization file
	listedInKustomization map[string]bool              // paths that a kustomization refers to
	charts                []entryPoint
	problems              []document.Diagnostic

	helm           *helm.Renderer // may be nil
	namespace      string         // default namespace for Helm releases
	fluxSources    objectIndex    // Flux sources from all files; built on first use
	argoExclusions func() []string

	documentsByFile map[string][]*document.Document
	deployedPaths   map[string]bool   // files that belong to a root, and their directories
	deployedBy      map[string]string // by file: the entry point that last deployed it
}

// inputPath is one file, directory or stream of the Input.
type inputPath struct {
	asTyped         string // as the user typed it
	resolved        string // absolute, with symlinks resolved
	dirs            []directory
	isKustomization bool // the user named a kustomization file, which is then always rendered on its own
}

// directory lists the manifest files directly within one directory.
type directory struct {
	path  string
	files []string
}

func newScanner(in Input) (*scanner, error) {
	s := &scanner{
		userNamedFiles:        map[string]bool{},
		kustomizationOutlines: map[string]kustomize.Outline{},
		deployedPaths:         map[string]bool{},
		documentsByFile:       map[string][]*document.Document{},
		deployedBy:            map[string]string{},
		listedInKustomization: map[string]bool{},
		cwd:                   realPath("."),
		tree:                  in.Tree,
		isExcluded:            newExcludeFilter(in.Exclude),
		helm:                  in.Helm,
		namespace:             cmp.Or(in.Namespace, "default"),
	}
	s.argoExclusions = sync.OnceValue(s.readArgoExclusions)

	paths := slices.Clone(in.Paths)
	for _, typed := range in.Kustomizations {
		if kustomize.IsKustomizationFile(typed) {
			typed = filepath.Dir(typed)
		}
		file := kustomize.FindFile(typed)
		if file == "" {
			return nil, fmt.Errorf("-k needs a folder on this machine with a kustomization.yaml, and %q is none", typed)
		}
		paths = append(paths, file)
	}

	for i, typed := range paths {
		if !slices.Contains(paths[:i], typed) {
			if err := s.addPath(typed, in); err != nil {
				return nil, err
			}
		}
	}
	return s, nil
}

func (s *scanner) addPath(typed string, in Input) error {
	switch {
	case typed == "-":
		return s.addStream("stdin", in.Stdin)
	case typed == "":
		return errors.New("the name of a file is empty")
	case strings.Contains(typed, "://"):
		return fmt.Errorf("%s is a URL; download it first, or pipe it to -f -", typed)
	case filepath.Base(typed) == helm.ChartFile && in.Helm != nil:
		return s.addPath(filepath.Dir(typed), in)
	case strings.HasSuffix(typed, ".tgz"):
		return fmt.Errorf("%s is an archive; unpack it, and name its folder together with --helm", typed)
	case document.IsInGitDir(realPath(typed)):
		return fmt.Errorf("%s leads into .git, which has no manifests", typed)
	case s.isExcluded(s.cwd, realPath(typed)):
		return nil
	case document.IsDir(typed):
		s.paths = append(s.paths, inputPath{asTyped: filepath.Clean(typed), resolved: realPath(typed)})
		return s.walkDir(&s.paths[len(s.paths)-1], in.NonRecursive)
	case !document.IsFile(typed): // such as the pipe of a shell's <(command)
		f, err := os.Open(typed)
		if err != nil {
			return fmt.Errorf("read manifests: %w", err)
		}
		defer f.Close()
		return s.addStream(typed, f)
	}

	p := inputPath{asTyped: filepath.Dir(typed), resolved: realPath(filepath.Dir(typed))}
	file := filepath.Join(p.resolved, filepath.Base(typed))
	p.dirs = []directory{{path: p.resolved, files: []string{file}}}
	p.isKustomization = s.recordKustomization(file)
	s.paths = append(s.paths, p)
	s.userNamedFiles[file] = true

	text, err := document.ReadFile(typed, file)
	return s.storeFile(file, typed, text, err)
}

// addStream reads manifests from stdin or a pipe. It stores them under the pseudo path "stream NAME". All other paths
// in the scanner are absolute.
func (s *scanner) addStream(name string, r io.Reader) error {
	file := "stream " + name
	s.paths = append(s.paths, inputPath{asTyped: name, dirs: []directory{{path: name, files: []string{file}}}})
	s.userNamedFiles[file] = true

	text, err := document.Read(name, r)
	return s.storeFile(file, name, text, err)
}

// storeFile caches the documents of a file, given the text and error from reading it. An encrypted or binary file is
// reported as a problem; any other error is returned.
func (s *scanner) storeFile(file, name string, text []byte, err error) error {
	s.documentsByFile[file] = nil
	if bytes.HasPrefix(text, []byte("\x00GITCRYPT")) {
		s.problems = append(s.problems, document.Diagnostic{
			Position: document.Position{File: name},
			Warning:  !s.userNamedFiles[file],
			Reason:   "git-crypt has encrypted it",
		})
		return nil
	}
	if errors.Is(err, document.ErrNotText) {
		s.problems = append(s.problems, document.Diagnostic{
			Position: document.Position{File: name, Line: 1},
			Reason:   err.Error(),
		})
		return nil
	}

	s.documentsByFile[file] = document.Split(name, text)
	return err
}

// realPath returns the absolute form of a path, with symlinks resolved if it exists.
func realPath(typed string) string {
	path, _ := filepath.Abs(typed) // fails only without a working directory, and then reading the path fails too
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// walkDir collects the files with extensions that kubectl reads, sorted by name. It does not enter hidden directories
// or follow symlinks to directories.
func (s *scanner) walkDir(p *inputPath, nonRecursive bool) error {
	indexByDir := map[string]int{}
	return filepath.WalkDir(p.resolved, func(file string, e fs.DirEntry, err error) error {
		name, parent := filepath.Base(file), filepath.Dir(file)
		switch {
		case err != nil:
			return fmt.Errorf("read manifests: %w", err)
		case e.IsDir() && file != p.resolved && (nonRecursive || isIgnoredDir(parent, name)):
			return fs.SkipDir
		case file == s.tree.Hidden || s.isExcluded(p.resolved, file):
			if e.IsDir() {
				return fs.SkipDir
			}
		case name == helm.ChartFile:
			s.charts = append(s.charts, entryPoint{files: []string{file}, isChart: true, inputPathIndex: len(s.paths) - 1})
		case e.IsDir() || name[0] == '.' || (!HasManifestName(name) && !kustomize.IsKustomizationFile(name)):
			// Not a manifest.
		case (strings.HasPrefix(name, "values") && helm.IsChart(parent)) || !document.IsFile(file):
			// The values of a chart, or not a regular file.
		default:
			if _, known := indexByDir[parent]; !known {
				indexByDir[parent] = len(p.dirs)
				p.dirs = append(p.dirs, directory{path: parent})
			}
			p.dirs[indexByDir[parent]].files = append(p.dirs[indexByDir[parent]].files, file)
			s.recordKustomization(file)
		}
		return nil
	})
}

func isIgnoredDir(parent, name string) bool {
	if name[0] == '.' || name == "node_modules" {
		return true
	}
	return slices.Contains([]string{"templates", "charts", "ci", "tests"}, name) && helm.IsChart(parent)
}

// HasManifestName reports whether a file has an extension that kubectl reads when it is given a directory.
func HasManifestName(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name)))
}

// recordKustomization stores the outline of file if it is a kustomization, and reports whether it is one.
func (s *scanner) recordKustomization(file string) bool {
	if !kustomize.IsKustomizationFile(file) {
		return false
	}
	outline := kustomize.ReadOutline(s.tree, file)
	if outline.IsOtherKind {
		return false
	}

	s.kustomizationOutlines[file] = outline
	for _, part := range slices.Concat(outline.Dependencies, outline.Patches) {
		s.listedInKustomization[part] = true
	}
	return true
}

// displayName returns the path of a file as the user would type it, based on the closest input path.
func (s *scanner) displayName(file string) string {
	nearest := file
	minDistance := 0
	for _, p := range s.paths {
		relative, err := filepath.Rel(p.resolved, file)
		if p.resolved == "" || err != nil {
			continue
		}
		// Choose the input path from which file is reached with the fewest "..". Add 1, because minDistance 0 means unset.
		distance := 1 + strings.Count(relative, "..")
		if minDistance == 0 || distance < minDistance {
			nearest = filepath.Join(p.asTyped, relative)
			minDistance = distance
		}
	}

	if strings.HasPrefix(nearest, "..") && document.IsWithin(s.cwd, file) {
		nearest, _ = filepath.Rel(s.cwd, file) // cannot fail: both paths are absolute
	}
	return nearest
}

// loadDocuments returns the documents of a file, which it reads on first use. Read errors are recorded as problems.
func (s *scanner) loadDocuments(file string) []*document.Document {
	if docs, ok := s.documentsByFile[file]; ok {
		return docs
	}

	name := s.displayName(file)
	s.documentsByFile[file] = nil
	if !s.tree.Contains(file) {
		s.problems = append(s.problems, document.Diagnostic{
			Position: document.Position{File: name},
			Warning:  true,
			Reason:   "it leads out of the repository, so it is left out",
		})
		return nil
	}

	text, err := document.ReadFile(name, file)
	if err := s.storeFile(file, name, text, err); err != nil {
		s.problems = append(s.problems, document.Diagnostic{Position: document.Position{File: name}, Reason: err.Error()})
	}

	for _, d := range s.documentsByFile[file] {
		d.FoundInDirectory = true
	}
	return s.documentsByFile[file]
}

// entryPoint is a place from which rendering may start: a kustomization, a chart, or the files of one directory that
// contain Flux Kustomizations, Argo CD Applications or Helm releases.
type entryPoint struct {
	files           []string
	isKustomization bool
	isChart         bool // the file is a Chart.yaml
	isIncluded      bool // another kustomization includes it
	inputPathIndex  int
	// lower values are processed first
	sortOrder int
}

// findEntries returns all entry points. If one entry point deploys another, it usually comes first.
func (s *scanner) findEntries() (entries []entryPoint) {
	included := map[string]bool{}
	for _, outline := range s.kustomizationOutlines {
		for _, used := range outline.Dependencies {
			included[realPath(used)] = true
		}
	}

	var targets []deployTarget
	for i, p := range s.paths {
		for _, dir := range p.dirs {
			// Each kustomization is an entry point. The directory's Flux and Argo CD files together form another one, except for
			// files that a kustomization includes.
			deployerFiles := entryPoint{inputPathIndex: i}
			for _, file := range dir.files {
				outline, hasOutline := s.kustomizationOutlines[file]
				if hasOutline && (p.isKustomization || !outline.IsComponent) {
					entries = append(entries, entryPoint{
						files:           []string{file},
						isKustomization: true,
						inputPathIndex:  i,
						isIncluded:      !p.isKustomization && included[dir.path],
					})
				} else if fileTargets := s.deployTargetsIn(file); len(fileTargets) > 0 {
					targets = append(targets, fileTargets...)
					if !included[file] {
						deployerFiles.files = append(deployerFiles.files, file)
					}
				}
			}

			if len(deployerFiles.files) > 0 {
				entries = append(entries, deployerFiles)
			}
		}
	}

	sortEntries(entries, targets)
	if s.helm != nil {
		entries = append(entries, s.charts...)
	}
	return entries
}

// sortEntries moves the entry points that deploy their own directory to the front. It moves those that another entry
// point deploys or includes to the back.
func sortEntries(entries []entryPoint, targets []deployTarget) {
	deploying := map[string]bool{}
	deployed := map[string]bool{}
	for _, target := range targets {
		if document.IsWithin(target.dir, target.file) { // as the Kustomization of `flux bootstrap` does
			deploying[filepath.Dir(target.file)] = true
		} else {
			deployed[target.dir] = true
		}
	}

	// sortOrder starts at 0 for an entry point that deploys its own directory, and at 1 otherwise. It grows by 2 for each
	// enclosing directory that is deployed from elsewhere.
	for i, e := range entries {
		switch {
		case e.isIncluded: // last, because the kustomization that includes it usually renders it
			entries[i].sortOrder = math.MaxInt32 / 2
		case !deploying[filepath.Dir(e.files[0])]:
			entries[i].sortOrder = 1
		}
		for above := filepath.Dir(e.files[0]); above != filepath.Dir(above); above = filepath.Dir(above) {
			if deployed[above] {
				entries[i].sortOrder += 2
			}
		}
	}

	slices.SortStableFunc(entries, func(a, b entryPoint) int { return cmp.Compare(a.sortOrder, b.sortOrder) })
}

// deployTarget is a directory that Flux or Argo CD deploys, and the file that tells it to.
type deployTarget struct{ file, dir string }

// deployTargetsIn returns the local directories and charts that the deployers in a file refer to.
func (s *scanner) deployTargetsIn(file string) (targets []deployTarget) {
	if !filepath.IsAbs(file) { // a stream, such as stdin
		return nil
	}

	for _, d := range s.loadDocuments(file) {
		deployers, _ := parseDeployers(d, &deployerFile{s, file})
		for _, dep := range deployers {
			if dep.dir != "" {
				targets = append(targets, deployTarget{file, dep.dir})
			} else if s.helm != nil && dep.chart != nil && dep.chart.dir != "" {
				targets = append(targets, deployTarget{file, dep.chart.dir})
			}
		}
	}
	return targets
}
