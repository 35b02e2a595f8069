//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// namespaces manages the network namespaces of an instance. A namespace belongs to the instance if the journal lists
// it, or if its loopback interface has the instance's alias.
type namespaces struct {
	instance string
	*journal
}

// openOrCreate creates and opens a namespace, or opens it if it exists already.
func (n namespaces) openOrCreate(name string) (*nsHandle, error) {
	path := NetnsPath(n.instance, name)
	if isNetns(path) {
		own, err := n.owns(path)
		if err != nil {
			return nil, err
		}
		if !own {
			return nil, fmt.Errorf("network namespace %s does not belong to instance %s; remove it, or choose another --name",
				filepath.Base(path), n.instance)
		}
	}

	// Record the namespace before creating it, so that Delete finds it after a crash.
	err := n.record(func() {
		if !slices.Contains(n.Netns, path) {
			n.Netns = append(n.Netns, path)
		}
	})
	if err != nil {
		return nil, err
	}

	if !isNetns(path) {
		if err := netns.Delete(path); err != nil { // a file without a namespace, left by a crash
			return nil, err
		}
		if err := netns.Create(path); err != nil {
			return nil, err
		}
	}

	s, err := openHandleWithNFT(netns.FromPath(path))
	if err != nil {
		return nil, err
	}
	if err := s.markLoopback(n.instance); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// markLoopback brings up lo, and sets its alias to mark the namespace as the instance's.
func (s *nsHandle) markLoopback(instance string) error {
	lo, err := s.LinkByIndex(loopbackIndex)
	if err == nil && lo.Attrs().Alias != ownerMark(instance) {
		err = s.LinkSetAlias(lo, ownerMark(instance))
	}
	if err == nil && lo.Attrs().Flags&net.FlagUp == 0 {
		err = s.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("mark and bring up lo in %s: %w", s.ns, err)
	}
	return nil
}

// owns reports whether a namespace belongs to the instance.
func (n namespaces) owns(path string) (bool, error) {
	if slices.Contains(n.Netns, path) {
		return true, nil
	}

	s, err := openHandle(netns.FromPath(path))
	if err != nil {
		return false, err
	}
	defer s.Close()

	lo, err := s.LinkByIndex(loopbackIndex)
	if err != nil {
		return false, fmt.Errorf("find lo in %s: %w", s.ns, err)
	}
	return lo.Attrs().Alias == ownerMark(n.instance), nil
}

// isNetns reports whether a namespace is mounted at path.
func isNetns(path string) bool {
	var s unix.Statfs_t
	return unix.Statfs(path, &s) == nil && s.Type == unix.NSFS_MAGIC
}

// listPaths returns the mount paths of all namespaces that belong to the instance.
func (n namespaces) listPaths() ([]string, error) {
	paths := slices.Clone(n.Netns)
	found, err := filepath.Glob(NetnsPath(n.instance, "*"))
	if err != nil {
		return nil, err
	}

	for _, path := range found {
		if slices.Contains(paths, path) || !isNetns(path) {
			continue
		}
		own, err := n.owns(path)
		if errors.Is(err, fs.ErrNotExist) { // another instance has just deleted it
			continue
		}
		if err != nil {
			return nil, err
		}
		if own {
			paths = append(paths, path)
		}
	}
	return paths, nil
}

// deleteAllExcept deletes all namespaces except those at the given paths. It continues after an error. It does not
// write the journal, because Delete has to work on a full disk too.
func (n namespaces) deleteAllExcept(ctx context.Context, kept ...string) error {
	paths, err := n.listPaths()
	for _, path := range paths {
		if slices.Contains(kept, path) {
			continue
		}
		if ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		err = errors.Join(err, deleteNetns(path))
	}
	return err
}

// deleteNetns deletes a namespace. It deletes the links first, because a process that is still running would keep the
// namespace and its links alive.
func deleteNetns(path string) error {
	if !isNetns(path) {
		return netns.Delete(path)
	}

	s, err := openHandle(netns.FromPath(path))
	if err != nil {
		return err
	}
	defer s.Close()

	links, err := s.listLinks()
	for _, l := range links {
		if l.Attrs().Index != loopbackIndex {
			err = errors.Join(err, s.deleteLink(l.Attrs().Name))
		}
	}
	return errors.Join(err, netns.Delete(path))
}
