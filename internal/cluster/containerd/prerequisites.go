//go:build linux

package containerd

import (
	"path/filepath"

	"minato/internal/cluster/cni/plugin"
)

// PodDirs returns the directories that containerd writes to for every pod.
func (d *Daemon) PodDirs() []string {
	return []string{d.paths.rootDir, d.paths.stateDir, d.paths.runcStateDir, cniResultsDir}
}

// PodBinaries returns the binaries that containerd runs for every pod.
func (d *Daemon) PodBinaries() []string {
	return []string{"runc", filepath.Join(d.cfg.CNIBinDir(), plugin.Name)}
}
