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

// Chart is a folder, or a version of a chart in a repository.
type Chart struct {
	Dir     string `json:"-"` // absolute
	RootDir string `json:"-"` // its links and dependencies must stay below this folder

	Repository string `json:"repository"` // an URL of HTTP, or oci://
	Name       string `json:"name"`       // empty if it is the end of an oci:// Repository
	Version    string `json:"version"`    // or a range, a tag or a digest; empty: the newest one
	PlainHTTP  bool   `json:"-"`          // for oci://
}

// ChartFile is the file that makes a folder a chart.
const ChartFile = "Chart.yaml"

// IsChart reports whether a folder is a chart.
func IsChart(dir string) bool { return document.IsFile(filepath.Join(dir, ChartFile)) }

// Metadata has the fields of a Chart.yaml, and those of a Chart.lock.
type Metadata struct {
	Name         string  `json:"name"`
	Type         string  `json:"type"`
	Dependencies []Chart `json:"dependencies"`
}

func readMetadata(dir, name string) Metadata {
	text, _ := document.ReadFile(name, filepath.Join(dir, name)) // Helm reports the faults of these files
	for _, d := range document.Split(name, text) {
		if value, _ := d.JSON(); string(value) != "null" {
			return document.DecodeLenient[Metadata](value)
		}
	}
	return Metadata{}
}

// stageChart returns the path of a chart for Helm. A folder is copied to another one, with the dependencies that it lacks.
func (s *store) stageChart(c Chart, to string) (string, error) {
	if c.Dir == "" {
		return s.ensureArchive(c)
	}
	return to, (&copier{store: s, rootDir: c.RootDir}).copyChart(c.Dir, to)
}

// copier follows the links that stay in the repository. Helm would follow all.
type copier struct {
	*store
	rootDir     string
	copiedBytes int64
}

func (c *copier) copyChart(from, to string) error {
	if err := c.copyTree(from, to); err != nil {
		return err
	}

	wanted := slices.Concat(readMetadata(to, ChartFile).Dependencies, readMetadata(to, "requirements.yaml").Dependencies)
	locked := readMetadata(to, "Chart.lock").Dependencies
	done := map[Chart]bool{}
	vendored, _ := os.ReadDir(filepath.Join(to, "charts")) // most charts have no such folder
	for i, d := range wanted {
		if done[d] || d.Repository == "" || slices.ContainsFunc(vendored, func(e os.DirEntry) bool {
			return e.Name() == d.Name || versionSatisfies(strings.TrimSuffix(strings.TrimPrefix(e.Name(), d.Name+"-"), ".tgz"),
				d.Version)
		}) {
			continue
		}

		done[d] = true
		for _, l := range locked {
			if l.Name == d.Name && versionSatisfies(l.Version, d.Version) {
				d.Version = l.Version
			}
		}

		if err := c.copyDependency(d, from, filepath.Join(to, "charts", fmt.Sprint("dependency-", i))); err != nil {
			return err
		}
	}
	return nil
}

func (c *copier) copyDependency(d Chart, from, to string) error {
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

func (c *copier) copyTree(from, to string) error {
	const perEntry = 8 << 10 // also ends a circle of links
	c.copiedBytes += perEntry
	switch {
	case c.copiedBytes > maxBytes:
		return errTooLarge
	case c.rootDir == "" || !document.IsSafeToRead(c.rootDir, from):
		return fmt.Errorf("%s is missing, or leads out of the repository", filepath.Base(from))
	case crossesHiddenPath(filepath.Dir(from), from) && !IsChart(from): // some keep their charts in .helm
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

func (c *copier) copyFile(from, to string) error {
	stat, err := os.Stat(from)
	if err != nil {
		return err
	}
	c.copiedBytes += stat.Size()
	if c.copiedBytes > maxBytes {
		return errTooLarge
	}
	content, err := os.ReadFile(from)
	return cmp.Or(errors.Join(err, os.MkdirAll(filepath.Dir(to), 0o700)), os.WriteFile(to, content, 0o600))
}

func isHiddenName(name string) bool { return strings.HasPrefix(name, ".") && name != ".helmignore" }

// crossesHiddenPath reports whether the way from a folder to the target of a path passes something hidden, such as the user's own
// .env.
func crossesHiddenPath(dir, path string) bool {
	dir, _ = filepath.EvalSymlinks(dir)
	target, _ := filepath.EvalSymlinks(path)
	relPath, err := filepath.Rel(dir, target)
	return err != nil || slices.ContainsFunc(strings.Split(filepath.ToSlash(relPath), "/"), func(name string) bool {
		return name != "." && name != ".." && isHiddenName(name)
	})
}
