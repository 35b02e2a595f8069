package document

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// GitRoot returns the root directory of the git repository that contains the absolute path, or "".
func GitRoot(path string) string {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Lstat(filepath.Join(path, ".git")); err == nil {
			return path
		}
	}
	return ""
}

// IsWithin reports whether path is dir or lies below it. It does not follow symlinks.
func IsWithin(dir, path string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

// IsSafeToRead reports whether path exists and, after resolving symlinks, lies within rootDir and outside of .git. An
// empty rootDir allows any path outside of .git.
//
// This stops the author of a repository from leaking other files into a log, such as the token that a checkout stores
// in .git.
func IsSafeToRead(rootDir, path string) bool {
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}
	if rootDir != "" && !IsWithin(rootDir, target) {
		return false
	}
	return !IsInGitDir(strings.TrimPrefix(target, rootDir))
}

// IsInGitDir reports whether any element of path is ".git". It ignores case, as the file systems of macOS and Windows
// do.
func IsInGitDir(path string) bool {
	return slices.Contains(strings.Split(strings.ToLower(path), string(filepath.Separator)), ".git")
}
