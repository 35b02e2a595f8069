// Package backup saves the state of an instance to a file, and restores an instance from such a file.
//
// A backup is gzip-compressed JSON Lines: a Header, one line per Kubernetes object, and a trailer with the object
// count. It contains neither images nor volume data.
package backup

import (
	"bufio"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"minato/internal/cluster/apiserver/store"
	"minato/internal/cluster/localpv"
	"minato/internal/run/instance"
	"minato/internal/sys/atomicfile"
)

// formatVersion is the version of the file format.
const formatVersion = 1

// Header is the first line of a backup.
type Header struct {
	FormatVersion int               `json:"minatoBackup"`
	Name          string            `json:"name"`
	CreatedAt     time.Time         `json:"made"`
	Config        instance.Config   `json:"config"`
	Files         map[string][]byte `json:"files"` // keyed by path relative to the state directory

	Volumes      []string `json:"volumes,omitempty"` // directory names of persistent volumes, without data
	EmptyVolumes []string `json:"-"`                 // set by Restore: the volumes that it had to create empty
}

// trailer is the last line of a backup. Its object count reveals truncation.
type trailer struct {
	End     bool `json:"end"`
	Objects int  `json:"objects"`
}

// Errors returned when reading or restoring a backup.
var (
	ErrInvalid = errors.New("not a complete backup of minato")
	ErrExists  = errors.New("the instance already exists")
)

// backedUpFilePatterns matches the files that a backup holds besides the API objects: certificates, keys and static pod
// manifests.
var backedUpFilePatterns = []string{"pki/*", "ingress-default.pem", "nodes/*/manifests/*"}

// Write writes a backup of a stopped instance to w. It fails if the store is in use.
func Write(ctx context.Context, inst instance.Instance, w io.Writer) error {
	cfg, ok, err := inst.LoadConfig()
	if err != nil {
		return err
	}
	if !ok {
		return fmt.Errorf("there is no instance in %s; create one with `minato up --name %s`", inst.StateDir, inst.Name)
	}

	s, err := openStore(ctx, inst)
	if err != nil {
		return err
	}
	defer s.Stop()

	client := s.NewClient()
	defer client.Close()

	return WriteObjects(w, inst, cfg, store.Dump(ctx, client))
}

func openStore(ctx context.Context, inst instance.Instance) (*store.Store, error) {
	return store.Start(ctx, store.Config{Dir: filepath.Join(inst.StateDir, "etcd"), Log: slog.New(slog.DiscardHandler)})
}

// WriteObjects writes a backup to w that consists of the instance's configuration and files, and the given objects.
func WriteObjects(w io.Writer, inst instance.Instance, cfg instance.Config,
	objects iter.Seq2[store.Object, error]) error {
	cfg.Version = instance.StateVersion
	header := Header{
		FormatVersion: formatVersion,
		Name:          inst.Name,
		CreatedAt:     time.Now().UTC().Truncate(time.Second),
		Config:        cfg,
		Files:         map[string][]byte{},
	}

	state := os.DirFS(inst.StateDir)
	for _, pattern := range backedUpFilePatterns {
		names, err := fs.Glob(state, pattern)
		if err != nil {
			return err
		}
		for _, name := range names {
			if fi, err := fs.Stat(state, name); err != nil || !fi.Mode().IsRegular() {
				continue // the file was just removed, or is not a regular file
			}
			if header.Files[name], err = fs.ReadFile(state, name); err != nil {
				return fmt.Errorf("back up %s: %w", name, err)
			}
		}
	}

	volumes, err := os.ReadDir(inst.VolumesDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("list the persistent volumes: %w", err)
	}

	for _, v := range volumes {
		header.Volumes = append(header.Volumes, v.Name())
	}

	gz := gzip.NewWriter(w)
	enc := json.NewEncoder(gz)
	if err := enc.Encode(header); err != nil {
		return fmt.Errorf("write the backup: %w", err)
	}

	last := trailer{End: true}
	for o, err := range objects {
		if err != nil {
			return err
		}
		if err := enc.Encode(o); err != nil {
			return fmt.Errorf("write the backup: %w", err)
		}
		last.Objects++
	}

	if err := errors.Join(enc.Encode(last), gz.Close()); err != nil {
		return fmt.Errorf("write the backup: %w", err)
	}
	return nil
}

// Read parses the header of a backup and returns an iterator over its objects. The iterator ends with ErrInvalid if the
// backup is truncated or damaged.
func Read(r io.Reader) (header Header, objects iter.Seq2[store.Object, error], err error) {
	gz, err := gzip.NewReader(bufio.NewReader(r))
	if err != nil {
		return header, nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	dec := json.NewDecoder(gz)
	if err := dec.Decode(&header); err != nil {
		return header, nil, fmt.Errorf("%w: invalid first line: %w", ErrInvalid, err)
	}
	if header.FormatVersion <= 0 {
		return header, nil, fmt.Errorf("%w: its first line has no version of the format", ErrInvalid)
	}
	if header.FormatVersion > formatVersion || header.Config.Version > instance.StateVersion {
		return header, nil, fmt.Errorf("%w; use a newer minato", instance.ErrStateTooNew)
	}
	if len(header.Config.Nodes) == 0 || len(header.Config.Families) == 0 {
		return header, nil, fmt.Errorf("%w: its first line has no nodes or no IP families", ErrInvalid)
	}

	return header, decodeObjects(dec), nil
}

// decodeObjects yields the objects that follow the header, and then verifies the trailer and the gzip checksum.
func decodeObjects(dec *json.Decoder) iter.Seq2[store.Object, error] {
	return func(yield func(store.Object, error) bool) {
		for n := 0; ; n++ {
			// A line is either an object or the trailer, so decode it as both.
			var line struct {
				store.Object
				trailer
			}

			err := dec.Decode(&line)
			switch {
			case err != nil:
				yield(store.Object{}, fmt.Errorf("%w: it ends after %d objects: %w", ErrInvalid, n, err))
				return
			case line.End && line.Objects != n:
				yield(store.Object{}, fmt.Errorf("%w: it has %d of %d objects", ErrInvalid, n, line.Objects))
				return
			case line.End: // nothing may follow the trailer; reading to EOF also verifies the gzip checksum
				if _, err := dec.Token(); err == nil {
					yield(store.Object{}, fmt.Errorf("%w: more data follows its end", ErrInvalid))
				} else if !errors.Is(err, io.EOF) {
					yield(store.Object{}, fmt.Errorf("%w: the end is damaged: %w", ErrInvalid, err))
				}
				return
			}

			if !yield(line.Object, nil) {
				return
			}
		}
	}
}

// Restore creates the instance inst from a backup. The instance must not be running. Existing state is replaced only if
// force is set, and only after the whole backup has been unpacked next to it.
func Restore(ctx context.Context, inst instance.Instance, r io.Reader, force bool) (Header, error) {
	header, objects, err := Read(r)
	if err != nil {
		return header, err
	}
	if _, err := os.Stat(filepath.Join(inst.StateDir, "etcd")); err == nil && !force {
		return header, fmt.Errorf("%w; choose another --name, or replace the state in %s with --force",
			ErrExists, inst.StateDir)
	}
	if err := inst.MakeDirs(); err != nil {
		return header, err
	}

	unlock, err := inst.Lock()
	if errors.Is(err, instance.ErrAlreadyRunning) {
		return header, fmt.Errorf("%w; stop it with `minato down --name %s`", err, inst.Name)
	}
	if err != nil {
		return header, err
	}
	defer unlock()

	// Unpack into a staging directory first, so that a damaged backup leaves the old state intact.
	staging := instance.Instance{Name: inst.Name, StateDir: filepath.Join(inst.StateDir, "restoring"), RunDir: inst.RunDir}
	if err := os.RemoveAll(staging.StateDir); err != nil {
		return header, fmt.Errorf("remove the files of an earlier restore: %w", err)
	}
	defer os.RemoveAll(staging.StateDir)

	if err := populateStateDir(ctx, staging, header, objects); err != nil {
		return header, err
	}
	if err := staging.SaveConfig(header.Config); err != nil {
		return header, err
	}
	if err := atomicfile.SyncFilesystem(inst.StateDir); err != nil { // flush the new state before deleting the old
		return header, err
	}

	// Move the restored state into place. Everything else in the state directory, such as images, stays.
	replacedPaths := []string{"etcd", "pki", "ingress-default.pem", "instance.json"}
	for _, n := range header.Config.Nodes {
		replacedPaths = append(replacedPaths, filepath.Join("nodes", n.Name, "manifests"))
	}

	for _, name := range replacedPaths {
		if err := replacePath(filepath.Join(staging.StateDir, name), filepath.Join(inst.StateDir, name)); err != nil {
			return header, fmt.Errorf("put %s in its place: %w", name, err)
		}
	}

	// A backup has no volume data, so create the missing volumes as empty directories.
	header.EmptyVolumes, err = localpv.Dir(inst.VolumesDir()).CreateMissingVolumes(header.Volumes)
	return header, errors.Join(err, atomicfile.SyncFilesystem(inst.StateDir))
}

// populateStateDir writes the files and objects of a backup into an empty state directory.
func populateStateDir(
	ctx context.Context, inst instance.Instance, header Header, objects iter.Seq2[store.Object, error],
) error {
	for name, content := range header.Files {
		if !filepath.IsLocal(name) {
			return fmt.Errorf("%w: it contains a file %q", ErrInvalid, name)
		}
		file := filepath.Join(inst.StateDir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			return fmt.Errorf("restore %s: %w", name, err)
		}
		if err := os.WriteFile(file, content, 0o600); err != nil {
			return fmt.Errorf("restore %s: %w", name, err)
		}
	}

	s, err := openStore(ctx, inst)
	if err != nil {
		return err
	}
	defer s.Stop()

	client := s.NewClient()
	defer client.Close()

	return store.Restore(ctx, client, objects)
}

// replacePath moves a file or directory from one path to another, replacing what is there. If the source does not
// exist, it only removes the destination.
func replacePath(from, to string) error {
	if _, err := os.Stat(from); errors.Is(err, os.ErrNotExist) {
		return os.RemoveAll(to)
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}

	old := to + ".old"
	if err := os.RemoveAll(old); err != nil {
		return err
	}
	if err := os.Rename(to, old); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return errors.Join(os.Rename(from, to), os.RemoveAll(old))
}
