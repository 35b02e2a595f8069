package store

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"go.uber.org/zap/zapcore"
	"golang.org/x/sys/unix"
)

// These errors stop the store. Acknowledged writes are never lost silently.
var (
	ErrDiskFull = errors.New("the disk is full")
	ErrReadOnly = errors.New("the file system is read-only")
	ErrCorrupt  = errors.New("the store is damaged")
)

// fatalErrorHook records an error that etcd considers fatal. By default, etcd would call os.Exit or panic, without a
// useful message. With this hook, only the failing goroutine exits.
type fatalErrorHook struct {
	once         sync.Once
	err          error         // valid after done is closed
	done         chan struct{} // closed at the first failure
	dir          string
	hasReadFiles atomic.Bool // set once etcd has started
}

func newFatalErrorHook(dir string) *fatalErrorHook {
	return &fatalErrorHook{dir: dir, done: make(chan struct{})}
}

// OnWrite implements zapcore.CheckWriteHook. zap calls it after it has logged a fatal message.
func (f *fatalErrorHook) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	f.fail(e.Message, fields)
	runtime.Goexit()
}

// fail records the first fatal error of etcd, with the cause from its log fields, and closes f.done.
func (f *fatalErrorHook) fail(message string, fields []zapcore.Field) {
	f.once.Do(func() {
		cause := errors.New(message)
		for _, field := range fields {
			if err, ok := field.Interface.(error); ok && field.Type == zapcore.ErrorType {
				cause = fmt.Errorf("%s: %w", message, err)
			}
		}
		if !f.hasReadFiles.Load() {
			cause = unreadableError{cause}
		}
		f.err = withAdvice(f.dir, cause)
		close(f.done)
	})
}

// unreadableError marks an error that occurred while etcd read its files at startup. It means that the files are
// damaged, unless the cause is a system error such as a full disk.
type unreadableError struct{ error }

func (u unreadableError) Unwrap() error { return u.error }

// withAdvice adds to an error what the user can do about it. It searches the error's text, because etcd sometimes keeps
// a system error only as text.
func withAdvice(dir string, err error) error {
	mentions := func(causes ...unix.Errno) bool {
		return slices.ContainsFunc(causes, func(c unix.Errno) bool { return strings.Contains(err.Error(), c.Error()) })
	}

	const again = "and start again, nothing saved is lost"
	_, damaged := errors.AsType[unreadableError](err)
	switch {
	case mentions(unix.ENOSPC, unix.EDQUOT):
		return fmt.Errorf("%w; free space in %s %s: %w", ErrDiskFull, dir, again, err)
	case mentions(unix.EROFS):
		return fmt.Errorf("%w; mount %s writable %s: %w", ErrReadOnly, dir, again, err)
	case mentions(unix.EACCES, unix.EPERM):
		return fmt.Errorf("root may not use %s; make root its owner again: %w", dir, err)
	case mentions(unix.EMFILE, unix.ENFILE):
		return fmt.Errorf("minato may open no more files; raise the limit (ulimit -n, LimitNOFILE=) %s: %w", again, err)
	case mentions(unix.ENOMEM):
		return fmt.Errorf("there is not enough memory; free some %s: %w", again, err)
	case mentions(unix.EIO):
		return fmt.Errorf("the disk of %s has failed; see `dmesg`, and start again when it works: %w", dir, err)
	// Unreadable files are damaged, unless one of these temporary errors or limits was the cause.
	case damaged && !mentions(unix.EAGAIN, unix.EINTR, unix.EBUSY, unix.EFBIG):
		return fmt.Errorf("%w; restore a backup with `minato restore FILE --force`, or delete the instance "+
			"(nothing in %s was changed): %w", ErrCorrupt, dir, err)
	}
	return fmt.Errorf("the store in %s has stopped; start again, which also checks its files: %w", dir, err)
}
