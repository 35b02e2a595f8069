package repository

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/kustomize"
)

// andOthers ends the name of a root with several folders or files.
const andOthers = " and others"

// addPlain adds the files of a path that no root has. Folders that have objects of the same name are alternatives.
func (r *Repository) addPlain(s *survey, index int) {
	var groups []*Root
	for _, folder := range s.paths[index].folders {
		one := &Root{Name: s.name(folder.path), path: index}
		for _, file := range folder.files {
			if !s.deployed[file] {
				var at *place
				if s.helm != nil {
					at = &place{s, file}
				}
				one.add(at, r.unused(s, file))
			}
		}

		if len(one.Documents)+len(one.Unrendered)+len(one.releases) == 0 {
			continue
		}

		i := slices.IndexFunc(groups, func(g *Root) bool { return !g.ConflictsWith(one) })
		if i >= 0 {
			groups[i].include(one)
			groups[i].Name = strings.TrimSuffix(groups[i].Name, andOthers) + andOthers
		} else {
			groups = append(groups, one)
		}
	}

	for _, g := range groups {
		groups = append(groups, g.renderCharts(s)...)
	}

	if len(groups) == 1 && !slices.ContainsFunc(r.roots, func(root *Root) bool { return root.path == index }) {
		r.plain.include(groups[0])
	} else {
		r.roots = append(r.roots, groups...)
	}
}

// unused returns the documents of a file that no root has, if they are meant to be applied as they are.
func (r *Repository) unused(s *survey, file string) []*document.Document {
	documents := s.documents(file)
	remark := func(reason string) {
		r.Problems = append(r.Problems, document.Diagnostic{
			Position: document.Position{File: s.name(file)},
			Warning:  true,
			Reason:   reason,
		})
	}

	switch _, isKustomization := s.outlines[file]; {
	case isKustomization:
		remark("no kustomization uses this component")
	case s.named[file]:
		return documents
	case !slices.ContainsFunc(documents, isMeantAsObject):
		r.SkippedFiles = append(r.SkippedFiles, s.name(file))
	case s.isFixture(file):
		remark("it looks like the input of a test; name its folder to check it")
	case s.listed[file]:
		remark("only a kustomization that was not rendered lists it")
	case len(s.outlines) > 0 && patchName.MatchString(filepath.ToSlash(file)):
		remark("it looks like a patch, but no kustomization lists it")
	case s.belongsToKustomization(file):
		remark("the kustomization in its folder or above does not list it")
	default:
		return documents
	}
	return nil
}

// patchName matches a file with this word in its name, or in that of its folder.
var patchName = regexp.MustCompile(`(?i)(\b|_)patch(es)?([-_.][^/]*)?(/[^/]*)?$`)

// isFixture reports whether a file is in a folder for the data of tests, below the folder that the user has named.
func (s *survey) isFixture(file string) bool {
	named := func(folder string) bool {
		return slices.ContainsFunc(s.paths, func(a argument) bool { return a.real == folder })
	}
	for folder := filepath.Dir(file); !named(folder) && folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		if name := strings.Trim(filepath.Base(folder), "_"); name == "testdata" || strings.HasSuffix(name, "fixtures") ||
			slices.ContainsFunc([]string{"chainsaw", "kyverno", "kuttl"}, func(tool string) bool {
				return document.IsFile(filepath.Join(folder, tool+"-test.yaml"))
			}) {
			return true
		}
	}
	return false
}

// isMeantAsObject is also true of a document whose apiVersion or kind is misspelled.
func isMeantAsObject(d *document.Document) bool { return d.IsObject() || d.Mentions("metadata") }

// belongsToKustomization reports whether a file is likely to be a patch or a resource that is turned off.
func (s *survey) belongsToKustomization(file string) bool {
	for folder := filepath.Dir(file); folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		if outline, found := s.outlines[kustomize.FindFile(folder)]; found {
			return folder == filepath.Dir(file) || s.deployed[filepath.Dir(file)] || outline.IsComponent
		}
	}
	return false
}
