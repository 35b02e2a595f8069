//go:build linux

package kernel

// Reset distrusts the recorded state after a phase has panicked. The next Program reads the kernel first.
func (a *Applier) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.needsResync = true
}
