package repository

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/kustomize"
)

// andOthersSuffix is appended to the name of a root that consists of several directories or files.
const andOthersSuffix = " and others"

// addPlainManifests groups the files of an input path that no kustomization, Flux or Argo CD deploys. If two
// directories define the same object differently, they go into separate groups.
func (r *Repository) addPlainManifests(s *scanner, index int) {
	var groups []*Root
	for _, dir := range s.paths[index].dirs {
		candidate := &Root{Name: s.displayName(dir.path), inputPathIndex: index}
		for _, file := range dir.files {
			if !s.deployedPaths[file] {
				var origin *deployerFile
				if s.helm != nil {
					origin = &deployerFile{s, file}
				}
				candidate.addDocuments(origin, r.standaloneDocuments(s, file))
			}
		}

		if len(candidate.Documents)+len(candidate.Unrendered)+len(candidate.pendingReleases) == 0 {
			continue
		}

		directory := &Root{Documents: slices.Clone(candidate.Documents), isDirectory: true}
		i := slices.IndexFunc(groups, func(g *Root) bool { return !g.ConflictsWith(candidate) })
		if i >= 0 {
			groups[i].directories = append(groups[i].directories, directory)
			groups[i].merge(candidate)
			groups[i].Name = strings.TrimSuffix(groups[i].Name, andOthersSuffix) + andOthersSuffix
		} else {
			candidate.directories = []*Root{directory}
			groups = append(groups, candidate)
		}
	}

	// Render the Helm releases. A release that targets another cluster adds a group for that cluster.
	for _, g := range groups {
		groups = append(groups, g.renderCharts(s)...)
	}

	// If the input path has just one group and no other root, its manifests are added to every cluster.
	if len(groups) == 1 && !slices.ContainsFunc(r.roots, func(root *Root) bool { return root.inputPathIndex == index }) {
		r.plainManifests.merge(groups[0])
	} else {
		r.roots = append(r.roots, groups...)
	}
}

// standaloneDocuments returns the documents of a file that belongs to no root, if the file appears to be applied
// directly. Otherwise it records why the file was skipped and returns nil.
func (r *Repository) standaloneDocuments(s *scanner, file string) []*document.Document {
	documents := s.loadDocuments(file)
	warn := func(reason string) {
		r.Problems = append(r.Problems, document.Diagnostic{
			Position: document.Position{File: s.displayName(file)},
			Warning:  true,
			Reason:   reason,
		})
	}

	_, isKustomization := s.kustomizationOutlines[file]
	switch {
	case isKustomization && !s.isTestData(file):
		warn("no kustomization uses this component")
	case s.userNamedFiles[file]:
		return documents
	case !slices.ContainsFunc(documents, looksLikeObject):
		// Files such as package.json are plainly no manifests, and not worth a mention.
		if slices.ContainsFunc(documents, hasTypeField) {
			r.SkippedFiles = append(r.SkippedFiles, s.displayName(file))
		}
	case s.isTestData(file):
		warn("it looks like the input of a test; name its folder to check it")
	case s.listedInKustomization[file]:
		warn("only a kustomization that was not rendered lists it")
	case len(s.kustomizationOutlines) > 0 && patchPathPattern.MatchString(filepath.ToSlash(file)):
		warn("it looks like a patch, but no kustomization lists it")
	case s.belongsToKustomization(file):
		warn("the kustomization in its folder or above does not list it")
	default:
		return documents
	}
	return nil
}

// patchPathPattern matches a file that has the word "patch" in its own name or in its directory's name.
var patchPathPattern = regexp.MustCompile(`(?i)(\b|_)patch(es)?([-_.][^/]*)?(/[^/]*)?$`)

// isTestData reports whether a file is in a test data directory. Only directories below the input path count.
func (s *scanner) isTestData(file string) bool {
	isArgument := func(dir string) bool {
		return slices.ContainsFunc(s.paths, func(a inputPath) bool { return a.resolved == dir })
	}
	for dir := filepath.Dir(file); !isArgument(dir) && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if isTestDataDir(dir) {
			return true
		}
	}
	return false
}

// isTestDataDir reports whether dir is named like a test data directory, or contains a Chainsaw, Kyverno or KUTTL test.
func isTestDataDir(dir string) bool {
	name := strings.Trim(filepath.Base(dir), "_")
	if name == "testdata" || strings.HasSuffix(name, "fixtures") {
		return true
	}
	return slices.ContainsFunc([]string{"chainsaw", "kyverno", "kuttl"}, func(tool string) bool {
		return document.IsFile(filepath.Join(dir, tool+"-test.yaml"))
	})
}

// looksLikeObject reports whether d looks like a Kubernetes object, even if its apiVersion or kind key is misspelled.
func looksLikeObject(d *document.Document) bool {
	return d.IsObject() || (d.Mentions("metadata") && (hasTypeField(d) || d.Header().Metadata.Name != ""))
}

func hasTypeField(d *document.Document) bool {
	return d.Mentions("apiVersion") || d.Header().Kind != ""
}

// belongsToKustomization reports whether a file that no kustomization lists is probably an unused patch or a disabled
// resource of the nearest kustomization.
func (s *scanner) belongsToKustomization(file string) bool {
	for dir := filepath.Dir(file); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if outline, found := s.kustomizationOutlines[kustomize.FindFile(dir)]; found {
			return dir == filepath.Dir(file) || s.deployedPaths[filepath.Dir(file)] || outline.IsComponent
		}
	}
	return false
}
