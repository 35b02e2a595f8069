//go:build linux

// Package logfile limits the size of log files that processes append to. The older parts of a log are NAME.1 (the
// newest) to NAME.3.
package logfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// A log is rotated at MaxSize bytes, and maxBackups older files are kept.
const (
	MaxSize    = 10 << 20
	maxBackups = 3
)

// Rotate rotates a log that has reached MaxSize, or recreates a deleted one. Any of the descriptors that is open on the
// old file is redirected to the new one, so no line is lost.
func Rotate(path string, descriptors ...int) error {
	fi, err := os.Stat(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err == nil && fi.Size() < MaxSize {
		return nil
	}

	// Trim the log in place if none of the descriptors writes to it, or if it is too large to keep as a whole.
	logFDs := descriptorsForLog(path, descriptors)
	if len(logFDs) == 0 || (err == nil && fi.Size() > 2*MaxSize) {
		return Trim(path)
	}

	if err == nil { // otherwise somebody has deleted the log
		if err := errors.Join(shiftBackups(path), os.Rename(path, path+".1")); err != nil {
			return err
		}
	}

	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
	if err != nil {
		return err
	}

	// Dup3 points each descriptor at the new file, without its user noticing.
	for _, fd := range logFDs {
		err = errors.Join(err, os.NewSyscallError("dup3", unix.Dup3(int(f.Fd()), fd, 0)))
	}
	return errors.Join(err, f.Close())
}

// descriptorsForLog returns the descriptors that are open on the log, also if it was rotated or deleted since.
func descriptorsForLog(path string, descriptors []int) (logFDs []int) {
	dir, err := filepath.EvalSymlinks(filepath.Dir(path))
	if err != nil {
		return nil
	}
	for _, fd := range descriptors {
		target, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd))
		if err == nil && strings.HasPrefix(target, filepath.Join(dir, filepath.Base(path))) {
			logFDs = append(logFDs, fd)
		}
	}
	return logFDs
}

// Trim empties a log that has reached MaxSize, and saves its last 2*MaxSize bytes as NAME.1. It works on a full disk,
// and while another process appends to the log, although a line written at that very moment can be lost.
func Trim(path string) error {
	fi, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && fi.Size() < MaxSize) {
		return nil
	}
	if err != nil {
		return err
	}

	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	tail, err := io.ReadAll(io.NewSectionReader(f, max(0, fi.Size()-2*MaxSize), 2*MaxSize))
	if err != nil {
		return err
	}
	if err := errors.Join(f.Truncate(0), shiftBackups(path)); err != nil {
		return err
	}
	return os.WriteFile(path+".1", tail, fi.Mode().Perm())
}

// shiftBackups renames NAME.2 to NAME.3 and NAME.1 to NAME.2, which overwrites the oldest backup.
func shiftBackups(path string) error {
	for i := maxBackups; i > 1; i-- {
		err := os.Rename(fmt.Sprintf("%s.%d", path, i-1), fmt.Sprintf("%s.%d", path, i))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
