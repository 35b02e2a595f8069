package repository

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/gather/manifest/kustomize"
)

// Checkouts holds the same input for two checkouts of a repository, each confined to itself.
type Checkouts struct {
	// Old has no paths if the old checkout has none of those of New.
	Old, New Input
	// AsInNew rewrites the paths in a text about Old, such as the name of a root, to those of New.
	AsInNew *strings.Replacer
}

// PairWithBase finds the paths of in within an older checkout. base is either the top of that checkout, or the
// counterpart of the only path of in.
func PairWithBase(in Input, base string) (Checkouts, error) {
	if _, err := os.Stat(base); err != nil {
		return Checkouts{}, fmt.Errorf("read --base: %w; to compare with nothing, name an empty directory", err)
	}

	typed := slices.Concat(in.Paths, in.Kustomizations)
	for _, path := range append([]string{base}, typed...) {
		if err := checkSymlinks(path, base); err != nil {
			return Checkouts{}, err
		}
	}

	mapping, err := mapPaths(typed, base)
	if err != nil {
		return Checkouts{}, err
	}

	c := Checkouts{Old: in, New: in}
	c.New.Tree = newTree(mapping.newTop, mapping.oldTop, mapping.newTop)
	c.Old.Tree = newTree(mapping.oldTop, mapping.newTop, mapping.newTop)
	c.Old.Paths = nil
	c.Old.Kustomizations = nil

	var replacements []string
	for i, path := range typed {
		// If the change turns the path into a symlink, its old version is still the path, and not the link's target.
		place := unresolvedPath(path)
		if !document.IsWithin(mapping.newTop, place) {
			place = realPath(path)
		}

		old := cmp.Or(mapping.counterpart, mapping.toOld(place))
		if _, err := os.Stat(old); err != nil {
			continue // the change adds this path
		}
		if mapping.counterpart == "" && !c.Old.Tree.Contains(old) {
			return Checkouts{}, fmt.Errorf("%s leads out of --base", old)
		}

		if i >= len(in.Paths) && (kustomize.IsKustomizationFile(old) || kustomize.FindFile(old) != "") {
			c.Old.Kustomizations = append(c.Old.Kustomizations, old)
		} else {
			c.Old.Paths = append(c.Old.Paths, old)
		}

		prefix := filepath.Clean(path) + string(filepath.Separator)
		prefix = strings.TrimPrefix(prefix, "."+string(filepath.Separator))
		replacements = append(replacements, old+string(filepath.Separator), prefix, old, filepath.Clean(path))
	}
	c.AsInNew = strings.NewReplacer(replacements...)

	if err := errors.Join(checkKustomizations(c.New), checkKustomizations(c.Old)); err != nil {
		return Checkouts{}, err
	}

	c.Old.Exclude = slices.Clone(in.Exclude)
	for _, pattern := range in.Exclude {
		if absolute := absolutePattern(pattern); document.IsWithin(mapping.newTop, absolute) {
			// A pattern for the old checkout itself must not empty it.
			if old := mapping.toOld(absolute); old != mapping.oldTop {
				c.Old.Exclude = append(c.Old.Exclude, old)
			}
		}
	}
	c.Old.Exclude = slices.DeleteFunc(c.Old.Exclude, func(pattern string) bool {
		return newExcludeFilter([]string{pattern})(mapping.oldTop, mapping.oldTop)
	})
	return c, nil
}

// checkSymlinks rejects a named path that passes through a symlink out of its checkout, or into base. A pull request
// can replace any directory with such a link. Links that lie in no known checkout are the user's own.
func checkSymlinks(typed, base string) error {
	cwd, realBase := realPath("."), realPath(base)
	for link := unresolvedPath(typed); link != filepath.Dir(link); link = filepath.Dir(link) {
		if stat, err := os.Lstat(link); err != nil || stat.Mode()&os.ModeSymlink == 0 {
			continue
		}

		// Without .git, the working directory is the top if base has the same layout.
		dir := realPath(filepath.Dir(link))
		top := document.GitRoot(dir)
		if top == "" && document.IsWithin(cwd, link) {
			if _, err := os.Lstat(pathMapping{oldTop: realBase, newTop: cwd}.toOld(link)); err == nil {
				top = cwd
			}
		}
		if top == "" {
			continue
		}

		tree := document.Tree{Top: top}
		if typed != base {
			tree = newTree(top, realBase, "")
		}
		if !tree.Contains(link) {
			return fmt.Errorf("%s leads out of its checkout through a symlink; if that is intended, name its target", typed)
		}
	}
	return nil
}

// checkKustomizations rejects a directory of -k whose kustomization file leads out of the checkout.
func checkKustomizations(in Input) error {
	for _, dir := range in.Kustomizations {
		if file := kustomize.FindFile(dir); file != "" && !in.Tree.Contains(realPath(file)) {
			return fmt.Errorf("%s leads out of its checkout through a symlink", file)
		}
	}
	return nil
}

// unresolvedPath returns the absolute form of a path, and keeps the symlinks that it names.
func unresolvedPath(typed string) string {
	if filepath.IsAbs(typed) {
		return filepath.Clean(typed)
	}
	return filepath.Join(realPath("."), typed)
}

func newTree(top, other, clone string) document.Tree {
	tree := document.Tree{Top: top, Clone: clone}
	if other != top && document.IsWithin(top, other) {
		tree.Hidden = other
	}
	return tree
}

// pathMapping names the top directories of two checkouts.
type pathMapping struct {
	oldTop, newTop string
	counterpart    string // the old version of the only path; empty if paths map by their place below the tops
}

func (m pathMapping) toOld(path string) string {
	relative, _ := filepath.Rel(m.newTop, path) // cannot fail: both paths are absolute
	return filepath.Join(m.oldTop, relative)
}

// mapPaths decides whether base is the top of a checkout or the counterpart of a path.
func mapPaths(typed []string, base string) (pathMapping, error) {
	isStream := func(path string) bool {
		stat, err := os.Stat(path)
		return path == "-" || (err == nil && !stat.IsDir() && !stat.Mode().IsRegular())
	}
	if slices.ContainsFunc(typed, isStream) || isStream(base) {
		if len(typed) > 1 {
			return pathMapping{}, errors.New("with --base, stdin or a pipe must be the only input")
		}
		if isStream(base) && isStream(typed[0]) {
			return pathMapping{counterpart: base}, nil
		}
		if isStream(base) {
			dir := dirOf(realPath(typed[0]))
			return pathMapping{counterpart: base, newTop: cmp.Or(document.GitRoot(dir), dir)}, nil
		}
		return pathMapping{counterpart: realPath(base), oldTop: dirOf(realPath(base))}, nil
	}

	base = realPath(base)
	var paths []string
	for _, path := range typed {
		paths = append(paths, realPath(path))
	}

	hasSameName := filepath.Base(base) == filepath.Base(paths[0]) && document.GitRoot(base) != base
	if len(paths) == 1 && (hasSameName || !document.IsDir(base)) {
		return mapCounterpart(paths[0], base), nil
	}
	if top := findNewTop(paths, base); top != "" {
		return pathMapping{oldTop: base, newTop: top}, nil
	}
	if len(paths) == 1 {
		return mapCounterpart(paths[0], base), nil
	}
	return pathMapping{}, fmt.Errorf("--base has none of %s; with several paths, name the top of the old checkout",
		strings.Join(typed, ", "))
}

// findNewTop returns the directory above paths that corresponds to the directory base, or "".
func findNewTop(paths []string, base string) string {
	common := dirOf(paths[0])
	for _, path := range paths {
		for !document.IsWithin(common, path) && common != filepath.Dir(common) {
			common = filepath.Dir(common)
		}
	}

	limit := outermostDir(common)
	if document.GitRoot(base) == base && document.GitRoot(common) == limit && limit != base {
		return limit
	}

	var candidates []string
	for dir := common; ; dir = filepath.Dir(dir) {
		if dir != base {
			candidates = append(candidates, dir)
		}
		if dir == limit || dir == filepath.Dir(dir) {
			break
		}
	}
	slices.Reverse(candidates)

	// Look for the paths themselves. If the change adds all of them, their parent directories still show the layout.
	for _, part := range []func(string) string{filepath.Clean, filepath.Dir} {
		for _, top := range candidates {
			isInBase := func(path string) bool {
				old := pathMapping{oldTop: base, newTop: top}.toOld(part(path))
				_, err := os.Lstat(old)
				return err == nil && old != base && document.IsWithin(base, old)
			}
			if slices.ContainsFunc(paths, isInBase) {
				return top
			}
		}
	}

	if entries, err := os.ReadDir(base); err == nil && len(entries) == 0 {
		return cmp.Or(limit, common)
	}
	return ""
}

// mapCounterpart finds the tops of two checkouts by removing the elements that both paths end with. Equal names alone
// prove nothing, so without a .git that confirms the result, the paths themselves are the tops.
func mapCounterpart(path, base string) pathMapping {
	named := pathMapping{oldTop: dirOf(base), newTop: dirOf(path), counterpart: base}
	m := named
	limit := document.GitRoot(m.newTop)
	for m.newTop != limit && m.newTop != m.oldTop && filepath.Base(m.newTop) == filepath.Base(m.oldTop) {
		if m.oldTop == document.GitRoot(m.oldTop) || m.oldTop == filepath.Dir(m.oldTop) {
			break
		}
		m.newTop = filepath.Dir(m.newTop)
		m.oldTop = filepath.Dir(m.oldTop)
	}

	// The directory may have been renamed. Two separate repositories still show their tops.
	oldRoot, newRoot := document.GitRoot(m.oldTop), document.GitRoot(m.newTop)
	if oldRoot != "" && newRoot != "" && oldRoot != newRoot {
		m.oldTop = oldRoot
		m.newTop = newRoot
	}

	isConfirmed := m.oldTop == oldRoot || m.newTop == newRoot || (oldRoot != "" && newRoot != "")
	if !isConfirmed {
		return named
	}
	return m
}

// outermostDir returns the highest directory that may be the top of the checkout with dir, or "" if that is unknown.
func outermostDir(dir string) string {
	if root := document.GitRoot(dir); root != "" {
		return root
	}
	if cwd := realPath("."); document.IsWithin(cwd, dir) {
		return cwd
	}
	return ""
}

func dirOf(path string) string {
	if document.IsDir(path) {
		return path
	}
	return filepath.Dir(path)
}
