//go:build linux

package containerd

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
)

// This file cleans up the containers that are left behind when containerd or minato is killed.

// cniResultsDir is where libcni caches results for every runtime on the host. containerd cannot be configured to use
// another directory.
const cniResultsDir = "/var/lib/cni/results"

// glob lists the files that match a pattern, given as path elements. It ignores errors, because all patterns are valid.
func glob(pattern ...string) []string {
	files, _ := filepath.Glob(filepath.Join(pattern...))
	return files
}

// bundleDirs returns containerd's bundle directories. There is one for each container that has a shim, named by the
// container's ID.
func (p paths) bundleDirs() []string {
	return glob(p.stateDir, "io.containerd.runtime.v2.task", "k8s.io", "*")
}

// killContainers kills the containers that remain in runc's state directory, and deletes their cgroups.
func (p paths) killContainers(ctx context.Context) error {
	var errs []error
	for _, dir := range glob(p.runcStateDir, "k8s.io", "*") {
		root, id := filepath.Split(dir)
		out, err := exec.CommandContext(ctx, "runc", "--root", root, "delete", "--force", id).CombinedOutput()
		if err != nil {
			errs = append(errs, fmt.Errorf("runc delete %s: %w: %s", id, err, bytes.TrimSpace(out)))
		}
	}
	return errors.Join(errs...)
}

// killShims kills the shims of this instance.
func (p paths) killShims(ctx context.Context) error {
	for _, pid := range p.shimPIDs() {
		exited := watchExit(ctx, pid)
		syscall.Kill(pid, syscall.SIGKILL)
		select {
		case <-exited:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// removeShimSockets removes the sockets of this instance's shims from the directory that all containerd instances
// share.
func (p paths) removeShimSockets() error {
	for _, bundle := range p.bundleDirs() {
		socket, err := shimSocket(bundle)
		if err == nil {
			err = os.Remove(socket)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// shimSocket returns the socket path of a container's shim. containerd 2 stores it in bootstrap.json, and containerd 1
// in a file named address.
func shimSocket(bundle string) (string, error) {
	var settings struct {
		Address string `json:"address"`
	}
	data, err := os.ReadFile(filepath.Join(bundle, "bootstrap.json"))
	if errors.Is(err, fs.ErrNotExist) {
		data, err = os.ReadFile(filepath.Join(bundle, "address"))
		settings.Address = string(data)
	} else if err == nil {
		err = json.Unmarshal(data, &settings)
	}
	return strings.TrimPrefix(settings.Address, "unix://"), err
}

// removeCNIResults removes libcni's cached results for the containers with the given bundles. libcni itself removes
// them only on a CNI DEL.
func removeCNIResults(bundles []string) error {
	for _, file := range glob(cniResultsDir, "*") {
		data, err := os.ReadFile(file)
		if err != nil {
			continue // another instance has just removed it
		}

		var result struct {
			ContainerID string `json:"containerId"`
		}
		ours := func(bundle string) bool { return filepath.Base(bundle) == result.ContainerID }
		if json.Unmarshal(data, &result) != nil || !slices.ContainsFunc(bundles, ours) {
			continue
		}
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// removeWritableLayers deletes the writable layers of containers; containerd must not be running. containerd deletes
// such layers only after a delay, so they remain if it exits first, or if the disk is too full to update its database.
func removeWritableLayers(root string) error {
	var errs []error
	for _, database := range glob(root, "io.containerd.snapshotter.v1.*", "metadata.db") {
		ids, err := writableSnapshots(database)
		errs = append(errs, err)
		for _, id := range ids {
			errs = append(errs, os.RemoveAll(filepath.Join(filepath.Dir(database), "snapshots", strconv.FormatUint(id, 10))))
		}
	}
	return errors.Join(errs...)
}

// writableSnapshots returns the IDs of the snapshots that belong to containers rather than images. It reads the
// snapshotter's database directly; see containerd's package snapshots/storage for the format.
func writableSnapshots(database string) (ids []uint64, err error) {
	const active = 2 // snapshots.KindActive
	db, err := bolt.Open(database, 0o600, &bolt.Options{ReadOnly: true, Timeout: time.Second})
	if err != nil {
		return nil, fmt.Errorf("read containerd's list of snapshots: %w", err)
	}
	defer db.Close()

	err = db.View(func(tx *bolt.Tx) error {
		version := tx.Bucket([]byte("v1"))
		if version == nil {
			return nil
		}

		snapshots := version.Bucket([]byte("snapshots"))
		if snapshots == nil {
			return nil
		}

		return snapshots.ForEachBucket(func(name []byte) error {
			s := snapshots.Bucket(name)
			if kind := s.Get([]byte("kind")); len(kind) == 1 && kind[0] == active {
				id, _ := binary.Uvarint(s.Get([]byte("id")))
				ids = append(ids, id)
			}
			return nil
		})
	})
	return ids, err
}
