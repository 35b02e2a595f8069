// Package repository finds out what the manifests of some files and folders would deploy, and what belongs together.
//
//	files ─► survey ─► entries ─► kustomize, Flux, Argo CD ─► Roots ─► clusters
//
// A root is a kustomization that no other one includes, a set of plain manifests, or all that one entry of Flux or
// Argo CD deploys to one cluster. Only Input.Helm fetches anything, or runs another program.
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

// Input names what to read.
type Input struct {
	Paths          []string // files, folders, and "-" for Stdin
	Kustomizations []string // folders
	Stdin          io.Reader
	// NonRecursive leaves out the folders below those of Paths, except for those that a root uses.
	NonRecursive bool
	// Namespace is that of the objects that get none in any other way. The default is "default".
	Namespace string
	// Helm renders charts. If it is nil, they are left out.
	Helm *helm.Renderer
}

// Name returns the paths for a message.
func (in Input) Name() string {
	names := slices.Concat(in.Paths, in.Kustomizations)
	if i := slices.Index(names, "-"); i >= 0 {
		names[i] = "stdin"
	}
	return strings.Join(names, ", ")
}

// Repository is the content of an Input.
type Repository struct {
	// Problems are those that belong to no root.
	Problems []document.Diagnostic
	// SkippedFiles are the files in folders that contain no manifest.
	SkippedFiles []string

	roots []*Root
	plain *Root // the paths without any other root; they go with each of the roots
}

// Read returns an error only if it cannot read one of the paths. A fault in a file is a Problem.
func Read(in Input) (*Repository, error) {
	s, err := newScanner(in)
	if err != nil {
		return nil, err
	}

	r := &Repository{plain: &Root{}}
	for _, e := range s.findEntries() {
		if !s.deployed[e.files[0]] || (e.isKustomization && s.paths[e.pathIndex].isKustomization) {
			r.roots = append(r.roots, deployEntry(s, e)...)
		}
	}

	dropDeployed := func() { // the order of the entries is only a guess of which one deploys which
		r.roots = slices.DeleteFunc(r.roots, func(root *Root) bool {
			by := s.deployedBy[root.entryFile]
			return by != "" && by != root.entryFile && s.deployedBy[by] != root.entryFile
		})
	}

	dropDeployed()
	for i := range s.paths {
		r.addPlainManifests(s, i)
	}

	dropDeployed() // plain manifests may deploy the folder of a chart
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

// SeparateClusters returns the clusters to check one by one. Two roots are in one cluster only if the user has named
// both.
func (r *Repository) SeparateClusters() (clusters []*Root) {
	for i, root := range r.roots {
		if slices.ContainsFunc(r.roots[:i], func(o *Root) bool { return o.pathIndex == root.pathIndex || o.ConflictsWith(root) }) {
			for _, root := range r.roots {
				clusters = append(clusters, r.newCluster(root))
			}
			r.shareObjects(clusters)
			return clusters
		}
	}
	return []*Root{r.newCluster(r.roots...)}
}

// MergedClusters returns clusters with as many roots as fit into each, so that each root is in one of them.
func (r *Repository) MergedClusters() (clusters []*Root) {
	var placed []*Root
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
		placed = append(placed, members[:len(remaining)-len(conflicting)]...)
		remaining = conflicting
		clusters = append(clusters, r.newCluster(members...))
	}
	return clusters
}

func (r *Repository) newCluster(roots ...*Root) *Root {
	cluster := &Root{members: roots}
	var names []string
	for _, root := range roots {
		cluster.merge(root)
		names = append(names, root.Name)
	}
	cluster.merge(r.plain)
	cluster.Name = strings.Join(plural.Truncate(names, 3), " + ")
	return cluster
}
