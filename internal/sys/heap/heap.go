// Package heap tunes the garbage collector. docs/design/decisions/0003-memory.md has the reasons.
//
// It never overrides GOGC or GOMEMLIMIT.
package heap

import "runtime/debug"

// defaultGCPercent is the default of GOGC.
const defaultGCPercent = 100

// RelaxGCForStartup lets the heap grow to five times its live size. The live heap grows throughout a start, and
// scanning it again and again would take much of the time. restore resets the default, and returns the surplus memory
// to the system. If GOGC is set, neither has an effect.
func RelaxGCForStartup() (restore func()) { return setStartupGCPercent(400) }

// TightenGCForStartup collects more often than the default. It is for a process whose memory peaks at its start,
// because its memory limit must cover that peak.
func TightenGCForStartup() (restore func()) { return setStartupGCPercent(60) }

func setStartupGCPercent(percent int) (restore func()) {
	if before := debug.SetGCPercent(percent); before != defaultGCPercent { // GOGC is set, so undo the change
		debug.SetGCPercent(before)
		return func() {}
	}
	return func() {
		debug.SetGCPercent(defaultGCPercent)
		go debug.FreeOSMemory() // the runtime would take minutes to do so
	}
}
