// Package repository determines which objects a set of files and directories would deploy, and which of them are
// deployed together.
//
//	files ─► scanner ─► entries ─► kustomize, Flux, Argo CD ─► Roots ─► clusters
//
// A root is a top-level kustomization, a set of plain manifests, or everything that one Flux or Argo CD entry point
// deploys to one cluster. The package uses the network or runs another binary only through Input.Helm.
package repository

import (
	"cmp"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/helm"
	"minato/internal/text/plural"
)

// Input lists the files and directories to read.
type Input struct {
	Paths          []string // files, directories, or "-" for Stdin
	Kustomizations []string // directories that contain a kustomization
	Stdin          io.Reader
	// NonRecursive skips the subdirectories of Paths, unless a root refers to them.
	NonRecursive bool
	// Namespace is used for objects that get no namespace from any other source. It defaults to "default".
	Namespace string
	// Helm renders charts. If it is nil, charts are skipped.
	Helm *helm.Renderer
	// Exclude lists patterns for files and directories to skip. They are still read if a root refers to them.
	Exclude []string
	// Tree confines the input to one checkout. It may be zero.
	Tree document.Tree
}

// Name returns the input paths as a comma-separated list, for messages.
func (in Input) Name() string {
	names := slices.Concat(in.Paths, in.Kustomizations)
	if i := slices.Index(names, "-"); i >= 0 {
		names[i] = "stdin"
	}
	return strings.Join(names, ", ")
}

// Repository holds the roots found in an Input.
type Repository struct {
	// Problems lists the problems that belong to no root.
	Problems []document.Diagnostic
	// SkippedFiles lists the files that were found in a directory and resemble a manifest, but contain none.
	SkippedFiles []string

	roots          []*Root
	plainManifests *Root // from input paths that hold only plain manifests; added to every cluster
}

// Read scans the input and renders its roots. It returns an error only if an input path is unreadable; errors within
// files are reported as Problems.
func Read(in Input) (*Repository, error) {
	s, err := newScanner(in)
	if err != nil {
		return nil, err
	}

	r := &Repository{plainManifests: &Root{}}
	for _, e := range s.findEntries() {
		if e.isKustomization && !s.userNamedFiles[e.files[0]] && s.isTestData(e.files[0]) {
			continue
		}
		// Skip an entry point that an earlier one has deployed, unless the user named that kustomization explicitly.
		if !s.deployedPaths[e.files[0]] || (e.isKustomization && s.paths[e.inputPathIndex].isKustomization) {
			r.roots = append(r.roots, deployEntry(s, e)...)
		}
	}

	// The order of the entry points is only a guess, so a later root may turn out to deploy an earlier one. Drop the
	// earlier root then, unless the two deploy each other.
	dropDeployed := func() {
		r.roots = slices.DeleteFunc(r.roots, func(root *Root) bool {
			parent := s.deployedBy[root.entryFile]
			return parent != "" && parent != root.entryFile && s.deployedBy[parent] != root.entryFile
		})
	}

	dropDeployed()
	for i := range s.paths {
		r.addPlainManifests(s, i)
	}
	dropDeployed() // plain manifests may deploy a chart directory
	slices.SortStableFunc(r.roots, func(a, b *Root) int { return cmp.Compare(a.Name, b.Name) })

	r.Problems = append(r.Problems, s.problems...)
	if len(s.charts) > 0 && s.helm == nil {
		var dirs []string
		for _, chart := range s.charts {
			dirs = append(dirs, s.displayName(filepath.Dir(chart.files[0])))
		}
		r.Problems = append(r.Problems, document.Diagnostic{
			Position: document.Position{File: plural.List(dirs, 3)},
			Warning:  true,
			Reason:   "charts are rendered only with --helm",
		})
	}
	return r, nil
}

// SeparateClusters returns one cluster per root, so that each root is checked on its own. It returns a single cluster
// instead if each input path has at most one root and none conflict, because the user then means them to be deployed
// together.
func (r *Repository) SeparateClusters() (clusters []*Root) {
	if !r.hasSeparateRoots() {
		return []*Root{r.newCluster(r.roots...)}
	}

	for _, root := range r.roots {
		clusters = append(clusters, r.newCluster(root))
	}
	r.shareObjects(clusters)
	return clusters
}

// hasSeparateRoots reports whether any two roots conflict or come from the same input path.
func (r *Repository) hasSeparateRoots() bool {
	for i, root := range r.roots {
		for _, earlier := range r.roots[:i] {
			if earlier.inputPathIndex == root.inputPathIndex || earlier.ConflictsWith(root) {
				return true
			}
		}
	}
	return false
}

// MergedClusters packs the roots into clusters, each with as many non-conflicting roots as possible. Every root is in
// at least one cluster.
func (r *Repository) MergedClusters() (clusters []*Root) {
	var placed []*Root
	// Each iteration builds one cluster. It first adds the roots that are in no cluster yet, then every other root that
	// does not conflict. Without any roots, it still builds one cluster.
	for remaining := r.roots; len(remaining) > 0 || clusters == nil; {
		var members, conflicting []*Root
		combined := &Root{}
		for i, root := range slices.Concat(remaining, placed) {
			if !combined.ConflictsWith(root) {
				combined.merge(root)
				members = append(members, root)
			} else if i < len(remaining) {
				conflicting = append(conflicting, root)
			}
		}

		// Add the roots that are in a cluster for the first time. They are at the front of members.
		placed = append(placed, members[:len(remaining)-len(conflicting)]...)
		remaining = conflicting
		clusters = append(clusters, r.newCluster(members...))
	}
	return clusters
}

func (r *Repository) newCluster(roots ...*Root) *Root {
	cluster := &Root{mergedRoots: roots}
	var names []string
	for _, root := range roots {
		cluster.merge(root)
		names = append(names, root.Name)
	}

	cluster.merge(r.plainManifests)
	cluster.Name = strings.Join(plural.Truncate(names, 3), " + ")
	return cluster
}
