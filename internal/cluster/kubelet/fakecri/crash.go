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
	r.crash = crash
}

// EndCrash ends the simulated crash.
func (r *Runtime) EndCrash() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dead = false
}

// BoundaryCount returns how many boundaries were passed.
func (r *Runtime) BoundaryCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.boundaries
}

// PassBoundary is a boundary of a call to something else than this runtime. It fails if the caller has crashed.
func (r *Runtime) PassBoundary() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.boundary()
}

func (r *Runtime) boundary() error {
	if !r.dead {
		r.boundaries++
		if r.boundaries == r.crashAt {
			r.dead = true
			r.crash()
		}
	}
	if r.dead {
		return status.Error(codes.Canceled, "the caller is dead")
	}
	return nil
}
