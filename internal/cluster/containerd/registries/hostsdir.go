// Package registries writes containerd's registry settings; see docs/hosts.md in containerd.
//
// containerd reads only one directory per registry, and the mirror of loaded images must be the first host in it. So
// each of the user's directories is copied, with that mirror prepended. If a directory is invalid, its copy contains
// only the mirror: containerd itself would ignore the file, and pull from a registry that the user wanted to avoid.
package registries

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"minato/internal/sys/atomicfile"
)

const (
	defaultDirName = "_default" // applies to registries without their own directory
	hostsFile      = "hosts.toml"
)

// ConfigError is a problem in the user's registry settings.
type ConfigError struct {
	Err         error // includes the path of the faulty file
	BreaksPulls bool  // pulls fail; false if a setting is merely ignored
	registry    string
}

func (e ConfigError) String() string {
	switch {
	case !e.BreaksPulls:
		return e.Err.Error()
	case e.registry == defaultDirName:
		return fmt.Sprintf("%v; pulls fail until you fix this, or start with another --registry-hosts", e.Err)
	}
	return fmt.Sprintf("%v; pulls from %s fail until you fix this", e.Err, e.registry)
}

// CheckSettings returns the problems in the user's directory of registry settings. It returns nil if source is empty.
func CheckSettings(source string) []ConfigError { return collectErrors(readRegistries(source)) }

func collectErrors(registries map[string]registry) (errs []ConfigError) {
	for _, name := range slices.Sorted(maps.Keys(registries)) {
		if err := registries[name].err; err != nil {
			errs = append(errs, ConfigError{Err: err, BreaksPulls: true, registry: name})
		}
		for _, err := range registries[name].ignoredSettings {
			errs = append(errs, ConfigError{Err: err, BreaksPulls: false, registry: name})
		}
	}
	return errs
}

// readRegistries reads the user's settings from source, and returns them by subdirectory name.
func readRegistries(source string) map[string]registry {
	registries := map[string]registry{}
	if source == "" {
		return registries
	}

	entries, err := os.ReadDir(source)
	if err != nil {
		registries[defaultDirName] = registry{err: err}
	}

	// Settings belong in one subdirectory per registry, so note a hosts.toml or certificate at the top level. If there are
	// both, the error names the hosts.toml.
	var misplaced error
	for _, entry := range entries {
		name := entry.Name()
		path := filepath.Join(source, entry.Name())
		info, err := os.Stat(path) // follows symlinks
		switch {
		case strings.HasPrefix(name, "."):
		case err != nil:
			registries[name] = registry{err: err}
		case info.IsDir():
			registries[name] = readRegistryDir(path)
		case name == hostsFile, filepath.Ext(name) == ".crt" && misplaced == nil:
			misplaced = fmt.Errorf("%s must be in a folder with the name of its registry, such as %s", path,
				filepath.Join(source, "docker.io"))
		}
	}

	// Report the file only if there are no registry directories. Otherwise it may be a CA that they share.
	if misplaced != nil && len(registries) == 0 {
		registries[defaultDirName] = registry{err: misplaced}
	}
	return registries
}

// HostsDir manages the directory of registry settings that containerd reads on every pull. It is safe for concurrent
// use.
type HostsDir struct {
	SourceDir      string // the user's directory; may be empty
	Dir            string // containerd's directory; unknown files in it are removed
	MirrorURL      string // URL of minato's local image mirror; empty for none
	MirrorAuth     string // Authorization header for requests to that mirror
	IsContainerdV1 bool   // write settings for containerd 1.x

	mu                   sync.Mutex
	manifestDownloadedAt map[string]time.Time // when Diagnose last downloaded each manifest, by digest

	runningDiagnoses singleflight.Group
}

// Refresh calls Sync if the user has registry settings, and discards the problems and errors.
func (d *HostsDir) Refresh() {
	if d.SourceDir != "" {
		_, _ = d.Sync()
	}
}

// Sync copies the user's registry settings from SourceDir to Dir, and returns the problems found in them. It writes
// only files that have changed.
func (d *HostsDir) Sync() ([]ConfigError, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	registries := readRegistries(d.SourceDir)
	if _, ok := registries[defaultDirName]; !ok { // even without user settings, the mirror must be configured
		registries[defaultDirName] = registry{}
	}

	var errs []error
	for name, r := range registries {
		errs = append(errs, syncDir(filepath.Join(d.Dir, name), d.renderFiles(r)))
	}

	if err := cmp.Or(errors.Join(errs...), removeAllExcept(d.Dir, registries)); err != nil {
		return collectErrors(registries), fmt.Errorf("write the registry settings: %w", err)
	}
	return collectErrors(registries), nil
}

// syncDir makes dir contain exactly the given files. A new directory is populated first and then renamed into place,
// because containerd would treat an empty one as "no mirror".
func syncDir(dir string, files map[string][]byte) error {
	target := dir
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		dir = filepath.Join(filepath.Dir(dir), ".new")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(files)) { // sorted, so ca-N.pem exists before hosts.toml refers to it
		file := filepath.Join(dir, name)
		if old, err := os.ReadFile(file); err == nil && bytes.Equal(old, files[name]) {
			continue
		}
		if err := atomicfile.Write(file, files[name]); err != nil {
			return err
		}
	}

	if err := removeAllExcept(dir, files); err != nil || dir == target {
		return err
	}
	return os.Rename(dir, target)
}

// removeAllExcept deletes the entries of dir whose names are not keys of keep.
func removeAllExcept[T any](dir string, keep map[string]T) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if _, ok := keep[entry.Name()]; !ok {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
		}
	}
	return err
}
