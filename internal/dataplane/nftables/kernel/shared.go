//go:build linux

package kernel

import (
	"minato/internal/dataplane/nftables"
	"minato/internal/sys/nfnl"
)

// Commit commits a change to another nftables table through the Applier's socket. If it went through a different
// socket, DetectDrift would mistake it for a change by another process, and would compare all elements.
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
