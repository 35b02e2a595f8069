package cli

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"minato/internal/cluster/containerd/registries"
	"minato/internal/text/flagfile"
)

// parseDir returns an absolute path, because later starts may have another current folder.
func parseDir(text string) (string, error) {
	path, err := flagfile.ExpandPath(text)
	if err != nil || path == "" {
		return "", err
	}
	return filepath.Abs(path)
}

// checkRegistryHosts refuses a new folder with broken files. The folder of an earlier start is accepted, so that one
// broken file does not keep the whole cluster down after a reboot.
func checkRegistryHosts(dir, savedDir string) error {
	if dir == savedDir {
		return nil
	}
	var errs []error
	for _, problem := range registries.Check(dir) {
		if problem.Broken {
			errs = append(errs, fmt.Errorf("--registry-hosts: %w", problem.Err))
		}
	}
	return errors.Join(errs...)
}

func warnAboutRegistryHosts(w io.Writer, dir string) {
	for _, problem := range registries.Check(dir) {
		fmt.Fprintln(w, "minato:", problem)
	}
}
