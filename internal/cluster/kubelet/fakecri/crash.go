package fakecri

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// CrashAt simulates a crash of the caller at the n-th boundary. There is a boundary before and after the work of each
// call, to this runtime or to the API (see Boundary). At the crash, the function crash is called; it must not call the
// runtime. After that, every call fails and does nothing until Revive, because a killed process makes no calls.
func (r *Runtime) CrashAt(n int, crash func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.crashAt = n
	r.onCrash = crash
}

// EndCrash ends the simulated crash.
func (r *Runtime) EndCrash() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.crashed = false
}

// BoundaryCount returns how many boundaries were passed.
func (r *Runtime) BoundaryCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.boundaryCount
}

// PassBoundary is a boundary of a call to something else than this runtime. It fails if the caller has crashed.
func (r *Runtime) PassBoundary() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.passBoundaryLocked()
}

func (r *Runtime) passBoundaryLocked() error {
	if !r.crashed {
		r.boundaryCount++
		if r.boundaryCount == r.crashAt {
			r.crashed = true
			r.onCrash()
		}
	}
	if r.crashed {
		return status.Error(codes.Canceled, "the caller is dead")
	}
	return nil
}
