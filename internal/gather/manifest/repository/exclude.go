package repository

import (
	"path/filepath"
	"slices"
	"strings"
)

// newExcludeFilter returns a function that reports whether Input.Exclude covers an absolute path below inputDir. A
// pattern without a slash matches a name at any depth. Any other pattern starts at the working directory or at
// inputDir.
func newExcludeFilter(patterns []string) func(inputDir, path string) bool {
	var byRelativePath, byAbsolutePath []func(string) bool
	for _, pattern := range patterns {
		relative := filepath.ToSlash(filepath.Clean(pattern))
		byRelativePath = append(byRelativePath, compileExclude(relative))
		byAbsolutePath = append(byAbsolutePath, compileExclude(filepath.ToSlash(absolutePattern(pattern))))
		if !strings.Contains(strings.TrimRight(filepath.ToSlash(pattern), "/"), "/") {
			byRelativePath = append(byRelativePath, compileExclude("**/"+relative))
		}
	}

	matchesAny := func(matchers []func(string) bool, path string) bool {
		return slices.ContainsFunc(matchers, func(matches func(string) bool) bool { return matches(filepath.ToSlash(path)) })
	}
	return func(inputDir, path string) bool {
		relative, err := filepath.Rel(inputDir, path)
		return matchesAny(byAbsolutePath, path) || (err == nil && relative != "." && matchesAny(byRelativePath, relative))
	}
}

// absolutePattern returns a pattern that starts at the root of the file system.
func absolutePattern(pattern string) string {
	if filepath.IsAbs(pattern) {
		return realPath(pattern)
	}
	return filepath.Join(realPath("."), pattern)
}

// compileExclude returns a function that reports whether pattern matches a path or one of its parent directories.
func compileExclude(pattern string) func(path string) bool {
	elements := strings.Split(pattern, "/")
	return func(path string) bool { return matchesPrefix(elements, strings.Split(path, "/")) }
}

func matchesPrefix(pattern, path []string) bool {
	switch {
	case len(pattern) == 0:
		return true
	case len(path) == 0:
		return false
	case pattern[0] == "**":
		return matchesPrefix(pattern[1:], path) || matchesPrefix(pattern, path[1:])
	}

	matches, _ := filepath.Match(pattern[0], path[0]) // a malformed pattern can still be a literal name
	return (matches || pattern[0] == path[0]) && matchesPrefix(pattern[1:], path[1:])
}
