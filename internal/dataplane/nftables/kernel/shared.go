//go:build linux

package kernel

import (
	"minato/internal/dataplane/nftables"
	"minato/internal/sys/nfnl"
)

// Commit commits a change of another table. Observe would take it for a change by another process if it came through
// another socket, and would compare all elements.
func (a *Applier) Commit(b *nfnl.Batch) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.kernel.Commit(b)
}

// HasFrontend reports whether a frontend is programmed.
func (a *Applier) HasFrontend(k nftables.Key) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, ok := a.lookupLocked(k)
	return ok
}
