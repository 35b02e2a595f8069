package cli

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"minato/internal/cluster/containerd/registries"
	"minato/internal/text/flagfile"
)

// parseDir parses a directory flag into an absolute path, because later starts may have a different working directory.
func parseDir(text string) (string, error) {
	path, err := flagfile.ExpandPath(text)
	if err != nil || path == "" {
		return "", err
	}
	return filepath.Abs(path)
}

// checkRegistryHosts returns an error if the --registry-hosts directory contains invalid files. It skips the check if
// the directory is the same as at the last start, so that one invalid file cannot keep the cluster down after a reboot.
func checkRegistryHosts(dir, savedDir string) error {
	if dir == savedDir {
		return nil
	}

	var errs []error
	for _, problem := range registries.CheckSettings(dir) {
		if problem.BreaksPulls {
			errs = append(errs, fmt.Errorf("--registry-hosts: %w", problem.Err))
		}
	}
	return errors.Join(errs...)
}

func warnAboutRegistryHosts(w io.Writer, dir string) {
	for _, problem := range registries.CheckSettings(dir) {
		fmt.Fprintln(w, "minato:", problem)
	}
}
