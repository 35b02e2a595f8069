package helm

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/Masterminds/semver/v3"

	"minato/internal/text/layout"
)

// versionRangeTTL is how long a chart downloaded for a version range stays cached before the repository is checked
// again.
const versionRangeTTL = 24 * time.Hour

// maxFetchedBytes limits the total size of all downloads in one run.
const maxFetchedBytes = 1 << 30

// store downloads chart archives and keeps them in the user's cache directory.
type store struct {
	*client
	dir          string
	progress     *log.Logger
	archives     memo[string]
	indexes      memo[index]
	fetchedBytes atomic.Int64
}

func newStore(ctx context.Context, hosts []string, progress io.Writer) (*store, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, fmt.Errorf("find a folder for downloaded charts: %w", err)
	}
	return &store{
		client:   newClient(ctx, hosts),
		dir:      filepath.Join(cache, "minato", "charts"),
		progress: log.New(progress, "", 0),
	}, nil
}

var errNoDownloads = errors.New("--helm-download fetches it")

// ensureArchive returns the path of a remote chart's archive. It downloads the archive if it is not cached or has
// expired.
func (s *store) ensureArchive(c Chart) (string, error) {
	if !strings.Contains(c.Repository, "?") { // keep the slash if there is a query, where it may be part of a token
		c.Repository = strings.TrimRight(c.Repository, "/")
	}

	hash := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %t", c.Repository, c.Name, c.Version, c.PlainHTTP))
	file := filepath.Join(s.dir, fmt.Sprintf("%x.tgz", hash))
	return s.archives.getOrCompute(file, func() (string, error) {
		offline := len(s.allowedHosts) == 0
		stat, statErr := os.Stat(file)
		// Use the cached archive. Only an archive for a version range expires, and only if downloads are allowed.
		if statErr == nil && (offline || isExactVersion(c.Version) || time.Since(stat.ModTime()) < versionRangeTTL) {
			return file, nil
		}
		if offline {
			return "", errNoDownloads
		}

		u, err := url.Parse(c.Repository)
		if err != nil || u.Host == "" { // do not quote the URL: it may contain a password
			return "", fmt.Errorf("the repository of chart %s is no URL", c.Name)
		}

		u.Path = cmp.Or(u.Path, "/") // JoinPath adds no slash to an empty path
		name := strings.TrimSpace(cmp.Or(c.Name, path.Base(u.Path)) + " " + c.Version)
		if err := s.downloadChart(u, c, name, file); err != nil {
			return "", fmt.Errorf("download %s: %w", name, err)
		}
		return file, nil
	})
}

// downloadChart downloads a chart from the repository at u and writes it atomically to file. name is used in the
// progress message.
func (s *store) downloadChart(u *url.URL, c Chart, name, file string) (err error) {
	if _, err := s.transportFor(u); err != nil {
		return err
	}
	if s.fetchedBytes.Load() > maxFetchedBytes {
		return fmt.Errorf("this run has downloaded %d MiB already", maxFetchedBytes>>20)
	}

	s.progress.Print(layout.Escape(strings.Join(strings.Fields("downloading "+name+" from "+u.Host), " ")))
	var content []byte
	if u.Scheme == "oci" {
		content, err = s.pullChart(u.JoinPath(c.Name), c.Version, c.PlainHTTP)
	} else {
		content, err = s.downloadFromIndex(u, c)
	}

	s.fetchedBytes.Add(int64(len(content)))
	if _, large := errors.AsType[*http.MaxBytesError](err); large {
		err = errTooLarge
	} else if err == nil && !bytes.HasPrefix(content, []byte(gzipMagic)) {
		err = errors.New("the answer is no archive")
	}

	if err := cmp.Or(err, os.MkdirAll(s.dir, 0o700)); err != nil {
		return err
	}

	// Write to a temporary file first, so that another process never reads half an archive.
	partial := fmt.Sprint(file, ".", os.Getpid())
	defer os.Remove(partial)

	if err := os.WriteFile(partial, content, 0o600); err != nil {
		return err
	}
	return os.Rename(partial, file)
}

func (s *store) downloadFromIndex(repository *url.URL, c Chart) ([]byte, error) {
	target := repository.JoinPath("index.yaml")
	charts, err := s.indexes.getOrCompute(target.String(), func() (index, error) {
		text, err := s.get(target, nil)
		s.fetchedBytes.Add(int64(len(text)))
		if err != nil {
			return nil, err
		}
		return parseIndex(text)
	})
	if err != nil {
		return nil, err
	}

	var versions []string
	for _, e := range charts[c.Name] {
		versions = append(versions, e.version)
	}

	i := chooseVersion(versions, c.Version)
	if i < 0 {
		return nil, errNoVersion
	}

	e := charts[c.Name][i]
	link, err := url.Parse(e.url)
	if err != nil {
		return nil, errors.New("the index has no valid URL for it")
	}

	target = target.ResolveReference(link)
	// the repository's query may hold a token, so pass it only to the same host
	if !link.IsAbs() && target.Host == repository.Host {
		target.RawQuery = cmp.Or(repository.RawQuery, target.RawQuery)
	}
	if target.Scheme == "oci" {
		// The index points into an OCI registry. Drop the tag from the path, because the version is passed separately.
		target.Path, _, _ = strings.Cut(target.Path, ":")
		return s.pullChart(target, e.version, false)
	}

	// Some servers label the archive's own gzip compression as Content-Encoding. This header stops net/http from
	// decompressing it.
	content, err := s.get(target, http.Header{"Accept-Encoding": {"identity"}})
	if err != nil {
		return content, err
	}
	return stripOuterGzip(content)
}

const gzipMagic = "\x1f\x8b"

// stripOuterGzip removes one layer from an archive that is gzipped twice. Some servers compress every response, even
// archives.
func stripOuterGzip(content []byte) ([]byte, error) {
	outer, err := gzip.NewReader(bytes.NewReader(content))
	if err != nil {
		return content, nil
	}

	inner := bufio.NewReader(http.MaxBytesReader(nil, outer, maxBytes))
	if start, _ := inner.Peek(len(gzipMagic)); string(start) != gzipMagic {
		return content, nil
	}
	return io.ReadAll(inner)
}

var errNoVersion = errors.New("the repository has no such chart or version")

// isExactVersion reports whether version is a single version or a digest, as opposed to a range.
func isExactVersion(version string) bool {
	_, err := semver.StrictNewVersion(strings.TrimPrefix(version, "v"))
	return err == nil || strings.HasPrefix(version, "sha256:")
}

// versionSatisfies reports whether version is within the range wanted. An empty range is the same as "*".
func versionSatisfies(version, wanted string) bool {
	v, errVersion := semver.NewVersion(version)
	c, err := semver.NewConstraint(cmp.Or(wanted, "*"))
	return errVersion == nil && err == nil && c.Check(v)
}

// chooseVersion returns the index of the version that equals wanted, or else of the newest version within that range.
// It returns -1 if none matches.
func chooseVersion(versions []string, wanted string) int {
	best := slices.Index(versions, wanted)
	if best >= 0 {
		return best
	}
	for i, v := range versions {
		if versionSatisfies(v, wanted) && (best < 0 || semver.MustParse(v).GreaterThan(semver.MustParse(versions[best]))) {
			best = i
		}
	}
	return best
}
