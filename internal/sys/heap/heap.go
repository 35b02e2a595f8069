// Package heap decides how far a program's heap may grow. docs/design/decisions/0003-memory.md has the reasons.
//
// It leaves alone what GOGC and GOMEMLIMIT say.
package heap

import "runtime/debug"

// defaultGCPercent is the default of GOGC.
const defaultGCPercent = 100

// RelaxGCForStartup lets the heap grow to five times what is in use, while a program starts: what is in use grows until
// the end of that, and looking through it again and again takes a good part of the time. The function it returns sets
// what is usual, and gives back to the system what only the start has needed. Where GOGC is set, both change nothing.
func RelaxGCForStartup() (restore func()) { return setStartupGCPercent(400) }

// TightenGCForStartup is the opposite, for a program whose start is its peak, which a limit of memory must leave room
// for.
func TightenGCForStartup() (restore func()) { return setStartupGCPercent(60) }

func setStartupGCPercent(percent int) (restore func()) {
	if before := debug.SetGCPercent(percent); before != defaultGCPercent {
		debug.SetGCPercent(before)
		return func() {}
	}
	return func() {
		debug.SetGCPercent(defaultGCPercent)
		go debug.FreeOSMemory() // Go itself would take minutes
	}
}
