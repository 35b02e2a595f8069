package corefile

import (
	"minato/internal/model"
	"minato/internal/sys/guard"
)

// Reset makes the next Publish apply its settings in any case, after a phase has panicked.
func (a *Applier) Reset() {
	a.lastSeen = &model.DNSConfig{Custom: map[string]string{"": ""}} // no ConfigMap has an empty key
}

// Restore applies settings that were in force in an earlier process. It is called before the first Publish. The earlier
// process may have been another version, so even these settings may panic.
func (a *Applier) Restore(config *model.DNSConfig) {
	if p := guard.Run(func() { a.applyOrReport(config) }); p != nil {
		a.Log.Error("dns: the settings of the last process are not restored", "error", p)
		a.problem.Store(new("the DNS settings of the last process cannot be restored"))
		a.Reset()
	}
}
