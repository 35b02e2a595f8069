//go:build linux

package kernel

// Reset marks the recorded state as unreliable, so that the next Program reads the kernel first. It is called after a
// panic.
func (a *Applier) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.needsResync = true
}
