package document

import "path/filepath"

// Tree is one of two checkouts that are compared. The zero value stands for whichever git repository contains a path.
type Tree struct {
	Top string // takes the place of the git root, so that a checkout without .git is confined too
	// Hidden is the other checkout, if that lies within Top.
	Hidden string
	// Clone is the checkout whose name and remotes identify the repository. A copy or a worktree has neither.
	Clone string
}

// Root returns the top directory of the repository that contains the absolute path, or "".
func (t Tree) Root(path string) string {
	if t.Top != "" {
		return t.Top
	}
	return GitRoot(path)
}

// Hides reports whether path leads into the other checkout.
func (t Tree) Hides(path string) bool {
	if t.Hidden == "" {
		return false
	}
	target, err := filepath.EvalSymlinks(path)
	return err == nil && IsWithin(t.Hidden, target)
}

// Contains reports whether path exists and is safe to read as a part of its repository.
func (t Tree) Contains(path string) bool {
	return IsSafeToRead(t.Root(path), path) && !t.Hides(path)
}
