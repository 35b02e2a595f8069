package fakecri

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// CrashAt simulates a crash of the caller at the n-th call boundary. Every call to this runtime or to the API server
// (see PassBoundary) has one boundary before its work and one after it. The crash callback runs at that point and must
// not call the runtime. Every later call fails without effect until EndCrash, because a killed process makes no calls.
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

// BoundaryCount returns the number of call boundaries passed so far, see CrashAt.
func (r *Runtime) BoundaryCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.boundaryCount
}

// PassBoundary counts a boundary of a call that does not go to this runtime, such as an API request. It returns an
// error if the caller has crashed.
func (r *Runtime) PassBoundary() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.passBoundaryLocked()
}

// passBoundaryLocked counts a call boundary and triggers the simulated crash when it is due. The caller must hold r.mu.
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
