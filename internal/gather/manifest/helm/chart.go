package helm

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
)

// Chart identifies either a local chart directory or a chart version in a remote repository.
type Chart struct {
	Dir     string `json:"-"` // absolute
	RootDir string `json:"-"` // symlinks and local dependencies must stay within it

	Repository string `json:"repository"` // an HTTP(S) or oci:// URL
	Name       string `json:"name"`       // empty if the oci:// URL already ends with it
	Version    string `json:"version"`    // a version, range, tag or digest; empty for the latest
	PlainHTTP  bool   `json:"-"`          // use HTTP for an oci:// repository
}

// ChartFile is the name of the file that marks a directory as a chart.
const ChartFile = "Chart.yaml"

// IsChart reports whether dir contains a chart.
func IsChart(dir string) bool { return document.IsFile(filepath.Join(dir, ChartFile)) }

// Metadata holds the fields that minato reads from Chart.yaml and Chart.lock.
type Metadata struct {
	Name         string  `json:"name"`
	Type         string  `json:"type"`
	Dependencies []Chart `json:"dependencies"`
}

func readMetadata(dir, name string) Metadata {
	text, _ := document.ReadFile(name, filepath.Join(dir, name)) // Helm reports errors in these files
	for _, d := range document.Split(name, text) {
		if value, _ := d.JSON(); string(value) != "null" {
			return document.DecodeLenient[Metadata](value)
		}
	}
	return Metadata{}
}

// stageChart makes a chart available to Helm and returns its path. A remote chart is downloaded to the cache. A local
// chart is copied to the target directory, along with any dependencies that it does not vendor.
func (s *store) stageChart(c Chart, to string) (string, error) {
	if c.Dir == "" {
		return s.ensureArchive(c)
	}
	cp := &chartCopier{store: s, rootDir: c.RootDir}
	return to, cp.copyChart(c.Dir, to)
}

// chartCopier copies a local chart. Unlike Helm, it follows symlinks only if they stay within the repository.
type chartCopier struct {
	*store
	rootDir     string
	copiedBytes int64
}

// copyChart copies a chart directory and adds its missing dependencies, in the versions pinned by Chart.lock.
func (c *chartCopier) copyChart(from, to string) error {
	if err := c.copyTree(from, to); err != nil {
		return err
	}

	wanted := slices.Concat(readMetadata(to, ChartFile).Dependencies, readMetadata(to, "requirements.yaml").Dependencies)
	locked := readMetadata(to, "Chart.lock").Dependencies
	done := map[Chart]bool{}
	vendored, _ := os.ReadDir(filepath.Join(to, "charts")) // most charts have no such directory
	for i, dep := range wanted {
		if done[dep] || dep.Repository == "" || isVendored(dep, vendored) {
			continue
		}

		done[dep] = true
		for _, l := range locked {
			if l.Name == dep.Name && versionSatisfies(l.Version, dep.Version) {
				dep.Version = l.Version
			}
		}

		target := filepath.Join(to, "charts", fmt.Sprint("dependency-", i))
		if err := c.copyDependency(dep, from, target); err != nil {
			return err
		}
	}
	return nil
}

// isVendored reports whether the entries of a charts/ directory include dep, as a directory or as a matching archive.
func isVendored(dep Chart, entries []os.DirEntry) bool {
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		version := strings.TrimSuffix(strings.TrimPrefix(e.Name(), dep.Name+"-"), ".tgz")
		return e.Name() == dep.Name || versionSatisfies(version, dep.Version)
	})
}

// copyDependency copies a dependency of the chart in from, and downloads it first if it is remote.
func (c *chartCopier) copyDependency(d Chart, from, to string) error {
	if dir, local := strings.CutPrefix(d.Repository, "file://"); local {
		if !IsChart(filepath.Join(from, dir)) {
			return fmt.Errorf("its dependency %s is no chart", d.Name)
		}
		return c.copyChart(filepath.Join(from, dir), to)
	}

	archive, err := c.ensureArchive(d)
	if err != nil {
		return fmt.Errorf("it needs the chart %s: %w", d.Name, err)
	}
	return c.copyFile(archive, to+".tgz")
}

// copyTree copies a file or directory recursively, skipping hidden entries. It fails once maxBytes is exceeded.
func (c *chartCopier) copyTree(from, to string) error {
	const perEntry = 8 << 10 // a fixed cost per entry also stops symlink loops
	c.copiedBytes += perEntry
	switch {
	case c.copiedBytes > maxBytes:
		return errTooLarge
	case c.rootDir == "" || !document.IsSafeToRead(c.rootDir, from):
		return fmt.Errorf("%s is missing, or leads out of the repository", filepath.Base(from))
	case crossesHiddenPath(filepath.Dir(from), from) && !IsChart(from): // some repositories keep their chart in .helm
		return fmt.Errorf("%s leads to a hidden file", filepath.Base(from))
	case document.IsFile(from):
		return c.copyFile(from, to)
	case !document.IsDir(from):
		return fmt.Errorf("%s is neither a file nor a folder, or its links run in a circle", filepath.Base(from))
	}

	entries, err := os.ReadDir(from)
	for _, e := range entries {
		if err == nil && !isHiddenName(e.Name()) {
			err = c.copyTree(filepath.Join(from, e.Name()), filepath.Join(to, e.Name()))
		}
	}
	return err
}

func (c *chartCopier) copyFile(from, to string) error {
	stat, err := os.Stat(from)
	if err != nil {
		return err
	}
	c.copiedBytes += stat.Size()
	if c.copiedBytes > maxBytes {
		return errTooLarge
	}

	content, err := os.ReadFile(from)
	mkdirErr := os.MkdirAll(filepath.Dir(to), 0o700)
	writeErr := os.WriteFile(to, content, 0o600)
	return cmp.Or(errors.Join(err, mkdirErr), writeErr)
}

func isHiddenName(name string) bool { return strings.HasPrefix(name, ".") && name != ".helmignore" }

// crossesHiddenPath reports whether the relative path from dir to path, with symlinks resolved, includes a hidden file
// or directory such as the user's .env.
func crossesHiddenPath(dir, path string) bool {
	dir, _ = filepath.EvalSymlinks(dir)
	target, _ := filepath.EvalSymlinks(path)
	relPath, err := filepath.Rel(dir, target)
	return err != nil || slices.ContainsFunc(strings.Split(filepath.ToSlash(relPath), "/"), func(name string) bool {
		return name != "." && name != ".." && isHiddenName(name)
	})
}
