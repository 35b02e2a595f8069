// Package guard turns a panic into an error, so that one object or one component does not end the process.
//
// It repairs nothing: the caller must discard or rebuild everything that the function may have left half changed.
package guard

import (
	"fmt"
	"path"
	"runtime"
	"strings"
)

// PanicError is the error of a function that panicked.
type PanicError struct {
	Value string // what panic was called with
	Stack string // the innermost calls, such as "corefile/tree.go:75 < corefile/corefile.go:124"
}

func (p *PanicError) Error() string { return fmt.Sprintf("panic at %s: %s", p.Stack, p.Value) }

// maxValueLen keeps the text short enough for an Event, because a value may quote a whole object.
const maxValueLen = 200

// Run calls f, and returns its panic; nil if there was none.
func Run(f func()) (failure *PanicError) {
	defer func() {
		if v := recover(); v != nil {
			failure = &PanicError{Value: fmt.Sprintf("%.*s", maxValueLen, fmt.Sprint(v)), Stack: panicLocation()}
		}
	}()
	f()
	return nil
}

// panicLocation describes the innermost calls of the goroutine that is panicking.
func panicLocation() string {
	const shown = 3

	var callers [32]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(3, callers[:])]) // skip this function and the deferred one

	var calls []string
	for more := true; more && len(calls) < shown; {
		var f runtime.Frame
		f, more = frames.Next()
		// Leave out the runtime's own frames, such as panic itself.
		if !strings.HasPrefix(f.Function, "runtime.") && !strings.HasPrefix(f.Function, "internal/runtime/") {
			calls = append(calls, fmt.Sprintf("%s/%s:%d", path.Base(path.Dir(f.File)), path.Base(f.File), f.Line))
		}
	}
	return strings.Join(calls, " < ")
}
