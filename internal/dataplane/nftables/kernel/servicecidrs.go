//go:build linux

package kernel

import "net/netip"

// SetServiceCIDRs replaces Config.ServiceCIDRs. If the node is already programmed, it also writes them to the kernel.
func (a *Applier) SetServiceCIDRs(ranges []netip.Prefix) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.cfg.ServiceCIDRs = ranges
	if a.nodePlan == nil {
		return nil
	}

	for _, t := range a.tables {
		if err := t.writeNodeSets(*a.nodePlan, ranges); err != nil {
			return err
		}
	}
	return nil
}
