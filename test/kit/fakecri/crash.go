package fakecri

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// CrashAt simulates a crash of the kubelet at the n-th call boundary. A boundary is the moment just before or just
// after a call to this runtime or the API server. The crash callback runs at that moment and must not call the runtime.
// All later calls fail without effect, until EndCrash.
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

// PassBoundary lets a test count the start or end of an API request as a possible crash point; see CrashAt. It returns
// an error after the simulated crash.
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
