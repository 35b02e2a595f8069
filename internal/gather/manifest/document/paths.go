package document

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// GitRoot returns the top folder of the git repository that has an absolute path, or "".
func GitRoot(path string) string {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Lstat(filepath.Join(path, ".git")); err == nil {
			return path
		}
	}
	return ""
}

// IsWithin reports whether a path is a folder or below it. It follows no links.
func IsWithin(dir, path string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

// IsSafeToRead reports whether a path exists, and whether a repository's files may lead to it. Whoever writes these
// must not get other files into a log, such as the token that a checkout keeps in .git. An empty top allows all others.
func IsSafeToRead(rootDir, path string) bool {
	target, err := filepath.EvalSymlinks(path)
	return err == nil && (rootDir == "" || IsWithin(rootDir, target)) && !IsInGitDir(strings.TrimPrefix(target, rootDir))
}

// IsInGitDir reports whether a path passes a folder .git. The file systems of macOS and Windows ignore case.
func IsInGitDir(path string) bool {
	return slices.Contains(strings.Split(strings.ToLower(path), string(filepath.Separator)), ".git")
}
