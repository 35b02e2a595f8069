// Package heap tunes the garbage collector. docs/design/decisions/0003-memory.md has the reasons.
//
// It never overrides GOGC or GOMEMLIMIT.
package heap

import "runtime/debug"

// defaultGCPercent is the default of GOGC.
const defaultGCPercent = 100

// RelaxGCForStartup speeds up the start of a process by collecting less often: the heap may grow to five times its live
// size. restore returns to the default, and gives the surplus memory back to the system. If GOGC is set, neither call
// has an effect.
func RelaxGCForStartup() (restore func()) { return setStartupGCPercent(400) }

// TightenGCForStartup collects more often than the default, to lower the memory peak at startup. That peak determines
// the memory limit that some processes need.
func TightenGCForStartup() (restore func()) { return setStartupGCPercent(60) }

func setStartupGCPercent(percent int) (restore func()) {
	if before := debug.SetGCPercent(percent); before != defaultGCPercent { // GOGC is set, so undo the change
		debug.SetGCPercent(before)
		return func() {}
	}
	return func() {
		debug.SetGCPercent(defaultGCPercent)
		go debug.FreeOSMemory() // on its own, the runtime would take minutes to free it
	}
}
