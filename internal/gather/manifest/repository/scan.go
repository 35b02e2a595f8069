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

// survey has the files of an Input. Its paths are absolute, and lead through no link to a folder.
type survey struct {
	cwd      string
	paths    []argument
	named    map[string]bool              // the files that the user has named
	outlines map[string]kustomize.Outline // by the file of each kustomization
	listed   map[string]bool              // what they name
	charts   []entry
	problems []document.Diagnostic

	helm           *helm.Renderer // may be nil
	namespace      string         // of a release that has none
	sources        settings       // of Flux, in all files; nil before the first need
	argoExclusions func() []string

	read       map[string][]*document.Document
	deployed   map[string]bool   // the files that a root has, and their folders
	deployedBy map[string]string // the entry of the last root that has deployed a file
}

// argument is an element of the Input.
type argument struct {
	typed, real string
	folders     []folder
	only        bool // the user has named a kustomization, so it counts even if another one includes it
}

type folder struct {
	path  string
	files []string
}

func newSurvey(in Input) (*survey, error) {
	s := &survey{
		named:      map[string]bool{},
		outlines:   map[string]kustomize.Outline{},
		deployed:   map[string]bool{},
		read:       map[string][]*document.Document{},
		deployedBy: map[string]string{},
		listed:     map[string]bool{},
		cwd:        realPath("."),
		helm:       in.Helm,
		namespace:  cmp.Or(in.Namespace, "default"),
	}

	s.argoExclusions = sync.OnceValue(s.readArgoExclusions)
	all := slices.Clone(in.Paths)
	for _, typed := range in.Kustomizations {
		if kustomize.IsKustomizationFile(typed) {
			typed = filepath.Dir(typed)
		}
		all = append(all, kustomize.FindFile(typed))
		if all[len(all)-1] == "" {
			return nil, fmt.Errorf("-k needs a folder on this machine with a kustomization.yaml, and %q is none", typed)
		}
	}

	for i, typed := range all {
		if !slices.Contains(all[:i], typed) {
			if err := s.addPath(typed, in); err != nil {
				return nil, err
			}
		}
	}
	return s, nil
}

func (s *survey) addPath(typed string, in Input) error {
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
		s.paths = append(s.paths, argument{typed: filepath.Clean(typed), real: realPath(typed)})
		return s.walk(&s.paths[len(s.paths)-1], in.NonRecursive)
	case !document.IsFile(typed): // such as the pipe of a shell's <(command)
		f, err := os.Open(typed)
		if err != nil {
			return fmt.Errorf("read manifests: %w", err)
		}
		defer f.Close()
		return s.addStream(typed, f)
	}

	p := argument{typed: filepath.Dir(typed), real: realPath(filepath.Dir(typed))}
	file := filepath.Join(p.real, filepath.Base(typed))
	p.folders, p.only = []folder{{p.real, []string{file}}}, s.noteKustomization(file)
	s.paths, s.named[file] = append(s.paths, p), true
	text, err := document.ReadFile(typed, file)
	return s.keep(file, typed, text, err)
}

// addStream reads something that has no place in a repository. Its name is its only path that is not absolute.
func (s *survey) addStream(name string, r io.Reader) error {
	file := "stream " + name
	s.paths, s.named[file] = append(s.paths, argument{typed: name, folders: []folder{{name, []string{file}}}}), true
	text, err := document.Read(name, r)
	return s.keep(file, name, text, err)
}

func (s *survey) keep(file, name string, text []byte, err error) error {
	s.read[file] = nil
	if bytes.HasPrefix(text, []byte("\x00GITCRYPT")) {
		s.problems = append(s.problems, document.Diagnostic{
			Position: document.Position{File: name},
			Warning:  !s.named[file],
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

	s.read[file] = document.Split(name, text)
	return err
}

func realPath(typed string) string {
	path, _ := filepath.Abs(typed) // without a working directory, the next read fails
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// walk lists the files with the extensions that kubectl reads, in the order of their names. It enters neither hidden
// folders nor links to folders.
func (s *survey) walk(p *argument, flat bool) error {
	index := map[string]int{}
	return filepath.WalkDir(p.real, func(file string, e fs.DirEntry, err error) error {
		name, parent := filepath.Base(file), filepath.Dir(file)
		switch {
		case err != nil:
			return fmt.Errorf("read manifests: %w", err)
		case e.IsDir() && file != p.real && (flat || name[0] == '.' || name == "node_modules" ||
			(slices.Contains([]string{"templates", "charts", "ci", "tests"}, name) && helm.IsChart(parent))):
			return fs.SkipDir
		case name == helm.ChartFile:
			s.charts = append(s.charts, entry{files: []string{file}, chart: true, path: len(s.paths) - 1})
		case e.IsDir() || name[0] == '.' || (!HasManifestName(name) && !kustomize.IsKustomizationFile(name)):
		case (strings.HasPrefix(name, "values") && helm.IsChart(parent)) || !document.IsFile(file):
		default:
			if _, known := index[parent]; !known {
				index[parent], p.folders = len(p.folders), append(p.folders, folder{path: parent})
			}
			p.folders[index[parent]].files = append(p.folders[index[parent]].files, file)
			s.noteKustomization(file)
		}
		return nil
	})
}

// HasManifestName reports whether kubectl would read a file of a folder.
func HasManifestName(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name)))
}

func (s *survey) noteKustomization(file string) bool {
	if !kustomize.IsKustomizationFile(file) {
		return false
	}
	outline := kustomize.ReadOutline(file)
	if !outline.IsOtherKind {
		s.outlines[file] = outline
		for _, part := range slices.Concat(outline.Dependencies, outline.Patches) {
			s.listed[part] = true
		}
	}
	return !outline.IsOtherKind
}

// name returns a file as the user would write it.
func (s *survey) name(file string) string {
	nearest := file
	fewest := 0
	for _, p := range s.paths {
		relative, err := filepath.Rel(p.real, file)
		if up := 1 + strings.Count(relative, ".."); p.real != "" && err == nil && (fewest == 0 || up < fewest) {
			nearest = filepath.Join(p.typed, relative)
			fewest = up
		}
	}
	if strings.HasPrefix(nearest, "..") && document.IsWithin(s.cwd, file) {
		nearest, _ = filepath.Rel(s.cwd, file) // both are absolute
	}
	return nearest
}

// documents reads a file once.
func (s *survey) documents(file string) []*document.Document {
	if _, known := s.read[file]; !known {
		name := s.name(file)
		s.read[file] = nil
		if !document.IsSafeToRead(document.GitRoot(file), file) {
			s.problems = append(s.problems, document.Diagnostic{
				Position: document.Position{File: name},
				Warning:  true,
				Reason:   "it leads out of the repository, so it is left out",
			})
			return nil
		}

		text, err := document.ReadFile(name, file)
		if err := s.keep(file, name, text, err); err != nil {
			s.problems = append(s.problems, document.Diagnostic{Position: document.Position{File: name}, Reason: err.Error()})
		}

		for _, d := range s.read[file] {
			d.Discovered = true
		}
	}
	return s.read[file]
}

// entry is a place at which a root may start: a kustomization, or the files of a folder that have deployers.
type entry struct {
	files         []string
	kustomization bool
	chart         bool // the file is a Chart.yaml
	included      bool // by another kustomization
	path          int
	rank          int
}

// entries returns the entries in an order in which one that deploys another is likely to come first.
func (s *survey) entries() (all []entry) {
	included := map[string]bool{}
	for _, outline := range s.outlines {
		for _, used := range outline.Dependencies {
			included[realPath(used)] = true
		}
	}

	var sources []source
	for i, p := range s.paths {
		for _, f := range p.folders {
			plain := entry{path: i}
			for _, file := range f.files {
				if outline, is := s.outlines[file]; is && (p.only || !outline.IsComponent) {
					all = append(all, entry{
						files:         []string{file},
						kustomization: true,
						path:          i,
						included:      !p.only && included[f.path],
					})
				} else if own := s.sourcesIn(file); len(own) > 0 {
					sources = append(sources, own...)
					if !included[file] {
						plain.files = append(plain.files, file)
					}
				}
			}

			if len(plain.files) > 0 {
				all = append(all, plain)
			}
		}
	}

	deploying, deployed := map[string]bool{}, map[string]bool{}
	for _, one := range sources {
		if document.IsWithin(one.folder, one.file) { // as the Kustomization of `flux bootstrap` does
			deploying[filepath.Dir(one.file)] = true
		} else {
			deployed[one.folder] = true
		}
	}

	for i, e := range all {
		switch {
		case e.included: // it is left only in a cycle, or if an unused component has it
			all[i].rank = math.MaxInt32 / 2
		case !deploying[filepath.Dir(e.files[0])]:
			all[i].rank = 1
		}
		for above := filepath.Dir(e.files[0]); above != filepath.Dir(above); above = filepath.Dir(above) {
			if deployed[above] {
				all[i].rank += 2
			}
		}
	}

	slices.SortStableFunc(all, func(a, b entry) int { return cmp.Compare(a.rank, b.rank) })
	if s.helm != nil {
		all = append(all, s.charts...)
	}
	return all
}

// source is a folder that the deployer in a file names.
type source struct{ file, folder string }

func (s *survey) sourcesIn(file string) (all []source) {
	if !filepath.IsAbs(file) {
		return nil
	}

	for _, d := range s.documents(file) {
		deployers, _ := deployersOf(d, &place{s, file})
		for _, one := range deployers {
			if one.folder != "" {
				all = append(all, source{file, one.folder})
			} else if s.helm != nil && one.chart != nil && one.chart.folder != "" {
				all = append(all, source{file, one.chart.folder})
			}
		}
	}
	return all
}
