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

// scanner has the files of an Input. Its paths are absolute, and lead through no link to a folder.
type scanner struct {
	cwd         string
	paths       []inputPath
	namedFiles  map[string]bool              // the files that the user has named
	outlines    map[string]kustomize.Outline // by the file of each kustomization
	listedFiles map[string]bool              // what they name
	charts      []entry
	problems    []document.Diagnostic

	helm           *helm.Renderer // may be nil
	namespace      string         // of a release that has none
	fluxSources    objectIndex    // of Flux, in all files; nil before the first need
	argoExclusions func() []string

	documentsByFile map[string][]*document.Document
	deployed        map[string]bool   // the files that a root has, and their folders
	deployedBy      map[string]string // the entry of the last root that has deployed a file
}

// inputPath is an element of the Input.
type inputPath struct {
	typed, real     string
	dirs            []directory
	isKustomization bool // the user has named a kustomization, so it counts even if another one includes it
}

type directory struct {
	path  string
	files []string
}

func newScanner(in Input) (*scanner, error) {
	s := &scanner{
		namedFiles:      map[string]bool{},
		outlines:        map[string]kustomize.Outline{},
		deployed:        map[string]bool{},
		documentsByFile: map[string][]*document.Document{},
		deployedBy:      map[string]string{},
		listedFiles:     map[string]bool{},
		cwd:             realPath("."),
		helm:            in.Helm,
		namespace:       cmp.Or(in.Namespace, "default"),
	}

	s.argoExclusions = sync.OnceValue(s.readArgoExclusions)
	paths := slices.Clone(in.Paths)
	for _, typed := range in.Kustomizations {
		if kustomize.IsKustomizationFile(typed) {
			typed = filepath.Dir(typed)
		}
		paths = append(paths, kustomize.FindFile(typed))
		if paths[len(paths)-1] == "" {
			return nil, fmt.Errorf("-k needs a folder on this machine with a kustomization.yaml, and %q is none", typed)
		}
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
	case document.IsDir(typed):
		s.paths = append(s.paths, inputPath{typed: filepath.Clean(typed), real: realPath(typed)})
		return s.walkDir(&s.paths[len(s.paths)-1], in.NonRecursive)
	case !document.IsFile(typed): // such as the pipe of a shell's <(command)
		f, err := os.Open(typed)
		if err != nil {
			return fmt.Errorf("read manifests: %w", err)
		}
		defer f.Close()
		return s.addStream(typed, f)
	}

	p := inputPath{typed: filepath.Dir(typed), real: realPath(filepath.Dir(typed))}
	file := filepath.Join(p.real, filepath.Base(typed))
	p.dirs, p.isKustomization = []directory{{p.real, []string{file}}}, s.recordKustomization(file)
	s.paths, s.namedFiles[file] = append(s.paths, p), true
	text, err := document.ReadFile(typed, file)
	return s.storeFile(file, typed, text, err)
}

// addStream reads something that has no place in a repository. Its name is its only path that is not absolute.
func (s *scanner) addStream(name string, r io.Reader) error {
	file := "stream " + name
	s.paths, s.namedFiles[file] = append(s.paths, inputPath{typed: name, dirs: []directory{{name, []string{file}}}}), true
	text, err := document.Read(name, r)
	return s.storeFile(file, name, text, err)
}

func (s *scanner) storeFile(file, name string, text []byte, err error) error {
	s.documentsByFile[file] = nil
	if bytes.HasPrefix(text, []byte("\x00GITCRYPT")) {
		s.problems = append(s.problems, document.Diagnostic{
			Position: document.Position{File: name},
			Warning:  !s.namedFiles[file],
			Reason:   "git-crypt has encrypted it",
		})
		return nil
	} else if errors.Is(err, document.ErrNotText) {
		s.problems = append(s.problems, document.Diagnostic{
			Position: document.Position{File: name, Line: 1},
			Reason:   err.Error(),
		})
		return nil
	}

	s.documentsByFile[file] = document.Split(name, text)
	return err
}

func realPath(typed string) string {
	path, _ := filepath.Abs(typed) // without a working directory, the next read fails
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// walkDir lists the files with the extensions that kubectl reads, in the order of their names. It enters neither hidden
// folders nor links to folders.
func (s *scanner) walkDir(p *inputPath, nonRecursive bool) error {
	indexByDir := map[string]int{}
	return filepath.WalkDir(p.real, func(file string, e fs.DirEntry, err error) error {
		name, parent := filepath.Base(file), filepath.Dir(file)
		switch {
		case err != nil:
			return fmt.Errorf("read manifests: %w", err)
		case e.IsDir() && file != p.real && (nonRecursive || name[0] == '.' || name == "node_modules" ||
			(slices.Contains([]string{"templates", "charts", "ci", "tests"}, name) && helm.IsChart(parent))):
			return fs.SkipDir
		case name == helm.ChartFile:
			s.charts = append(s.charts, entry{files: []string{file}, isChart: true, pathIndex: len(s.paths) - 1})
		case e.IsDir() || name[0] == '.' || (!HasManifestName(name) && !kustomize.IsKustomizationFile(name)):
		case (strings.HasPrefix(name, "values") && helm.IsChart(parent)) || !document.IsFile(file):
		default:
			if _, known := indexByDir[parent]; !known {
				indexByDir[parent], p.dirs = len(p.dirs), append(p.dirs, directory{path: parent})
			}
			p.dirs[indexByDir[parent]].files = append(p.dirs[indexByDir[parent]].files, file)
			s.recordKustomization(file)
		}
		return nil
	})
}

// HasManifestName reports whether kubectl would read a file of a folder.
func HasManifestName(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name)))
}

func (s *scanner) recordKustomization(file string) bool {
	if !kustomize.IsKustomizationFile(file) {
		return false
	}
	outline := kustomize.ReadOutline(file)
	if !outline.IsOtherKind {
		s.outlines[file] = outline
		for _, part := range slices.Concat(outline.Dependencies, outline.Patches) {
			s.listedFiles[part] = true
		}
	}
	return !outline.IsOtherKind
}

// displayName returns a file as the user would write it.
func (s *scanner) displayName(file string) string {
	nearest := file
	minDistance := 0
	for _, p := range s.paths {
		relative, err := filepath.Rel(p.real, file)
		if distance := 1 + strings.Count(relative, ".."); p.real != "" && err == nil && (minDistance == 0 || distance < minDistance) {
			nearest = filepath.Join(p.typed, relative)
			minDistance = distance
		}
	}
	if strings.HasPrefix(nearest, "..") && document.IsWithin(s.cwd, file) {
		nearest, _ = filepath.Rel(s.cwd, file) // both are absolute
	}
	return nearest
}

// loadDocuments reads a file once.
func (s *scanner) loadDocuments(file string) []*document.Document {
	if _, known := s.documentsByFile[file]; !known {
		name := s.displayName(file)
		s.documentsByFile[file] = nil
		if !document.IsSafeToRead(document.GitRoot(file), file) {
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
			d.Discovered = true
		}
	}
	return s.documentsByFile[file]
}

// entry is a place at which a root may start: a kustomization, or the files of a folder that have deployers.
type entry struct {
	files           []string
	isKustomization bool
	isChart         bool // the file is a Chart.yaml
	included        bool // by another kustomization
	pathIndex       int
	rank            int
}

// findEntries returns the entries in an order in which one that deploys another is likely to come first.
func (s *scanner) findEntries() (entries []entry) {
	included := map[string]bool{}
	for _, outline := range s.outlines {
		for _, used := range outline.Dependencies {
			included[realPath(used)] = true
		}
	}

	var targets []deployTarget
	for i, p := range s.paths {
		for _, f := range p.dirs {
			plain := entry{pathIndex: i}
			for _, file := range f.files {
				if outline, isKustomization := s.outlines[file]; isKustomization && (p.isKustomization || !outline.IsComponent) {
					entries = append(entries, entry{
						files:           []string{file},
						isKustomization: true,
						pathIndex:       i,
						included:        !p.isKustomization && included[f.path],
					})
				} else if fileTargets := s.deployTargetsIn(file); len(fileTargets) > 0 {
					targets = append(targets, fileTargets...)
					if !included[file] {
						plain.files = append(plain.files, file)
					}
				}
			}

			if len(plain.files) > 0 {
				entries = append(entries, plain)
			}
		}
	}

	deploying, deployed := map[string]bool{}, map[string]bool{}
	for _, target := range targets {
		if document.IsWithin(target.dir, target.file) { // as the Kustomization of `flux bootstrap` does
			deploying[filepath.Dir(target.file)] = true
		} else {
			deployed[target.dir] = true
		}
	}

	for i, e := range entries {
		switch {
		case e.included: // it is left only in a cycle, or if an unused component has it
			entries[i].rank = math.MaxInt32 / 2
		case !deploying[filepath.Dir(e.files[0])]:
			entries[i].rank = 1
		}
		for above := filepath.Dir(e.files[0]); above != filepath.Dir(above); above = filepath.Dir(above) {
			if deployed[above] {
				entries[i].rank += 2
			}
		}
	}

	slices.SortStableFunc(entries, func(a, b entry) int { return cmp.Compare(a.rank, b.rank) })
	if s.helm != nil {
		entries = append(entries, s.charts...)
	}
	return entries
}

// deployTarget is a folder that the deployer in a file names.
type deployTarget struct{ file, dir string }

func (s *scanner) deployTargetsIn(file string) (targets []deployTarget) {
	if !filepath.IsAbs(file) {
		return nil
	}

	for _, d := range s.loadDocuments(file) {
		deployers, _ := parseDeployers(d, &location{s, file})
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
