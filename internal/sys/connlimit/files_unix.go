//go:build unix

package connlimit

import "golang.org/x/sys/unix"

// fileLimit returns how many files the process may open.
func fileLimit() int {
	files := unix.Rlimit{Cur: defaultFileLimit}
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files)
	return int(min(files.Cur, 1<<20))
}
