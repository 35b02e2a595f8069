package corefile

import (
	"minato/internal/model"
	"minato/internal/sys/guard"
)

// Reset forces the next Publish to apply its settings even if they are unchanged. It is called after a panic.
func (a *Applier) Reset() {
	// No real configuration has a file named "", so the next Publish always sees a change.
	a.lastSeenConfig = &model.DNSConfig{CustomFiles: map[string]string{"": ""}}
}

// Restore applies the settings that were active in the previous process. Call it before the first Publish. It recovers
// from panics, because the previous process may have run a different version.
func (a *Applier) Restore(config *model.DNSConfig) {
	panicked := guard.Run(func() { a.applyOrReport(config) })
	if panicked != nil {
		a.Log.Error("dns: the settings of the last process are not restored", "error", panicked)
		a.corefileError.Store(new("the DNS settings of the last process cannot be restored"))
		a.Reset()
	}
}
