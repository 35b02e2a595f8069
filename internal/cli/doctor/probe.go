//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// inThrowAway runs f in a temporary network namespace.
func inThrowAway(f func(netns.NS) []Feature) []Feature {
	dir, err := os.MkdirTemp("", "minato-doctor-")
	if err != nil {
		return []Feature{{"a folder for a network namespace", err}}
	}
	defer os.Remove(dir)
	path := filepath.Join(dir, "netns")
	if err := netns.Create(path); err != nil {
		return []Feature{{"network namespaces", err}}
	}
	found := f(netns.At(path))
	if err := netns.Delete(path); err != nil {
		found = append(found, Feature{"to delete a network namespace", err})
	}
	return found
}

// Features programs the rules for Services in a temporary network namespace, and tries SCTP.
func (h Host) Features() []Feature {
	return inThrowAway(func(ns netns.NS) []Feature {
		families := []nfnl.Family{nfnl.IPv4}
		if h.IPv6 {
			families = append(families, nfnl.IPv6)
		}
		if missing := tryModules(ns, families); len(missing) > 0 {
			return missing
		}
		rules, err := kernel.Open(kernel.Config{Netns: ns})
		if err == nil {
			empty := model.Empty().On(&model.Node{Name: "doctor"})
			empty.Complete = true // otherwise, Program would wait for the Services of the cluster
			_, err = rules.Program(context.Background(), empty)
			err = errors.Join(err, rules.Close())
		}
		return []Feature{{"rules for Services", err}, {"SCTP", trySCTP()}}
	})
}

// trySCTP opens an SCTP socket. Services can forward SCTP without this support, but pods cannot use it.
func trySCTP() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, unix.IPPROTO_SCTP)
	if err == nil {
		unix.Close(fd)
	}
	return err
}

// Links tries the kernel features that nodes need: bridges, veth pairs and overlayfs.
func (Host) Links() []Feature {
	return inThrowAway(func(ns netns.NS) (found []Feature) {
		var h *netlink.Handle
		if err := ns.Do(func() (err error) { h, err = netlink.NewHandle(unix.NETLINK_ROUTE); return err }); err != nil {
			return []Feature{{"netlink", err}}
		}
		defer h.Close()
		bridge := netlink.NewLinkAttrs()
		bridge.Name = "br"
		one := netlink.NewLinkAttrs()
		one.Name = "one"
		return []Feature{
			{"bridge", h.LinkAdd(&netlink.Bridge{LinkAttrs: bridge})},
			{"veth", h.LinkAdd(&netlink.Veth{LinkAttrs: one, PeerName: "two"})},
			{"overlayfs", tryFilesystem("overlay")},
		}
	})
}

// tryFilesystem opens a file system by name. The kernel then loads its module; nothing is mounted.
func tryFilesystem(name string) error {
	fd, err := unix.Fsopen(name, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("file system %s: %w", name, err)
	}
	return unix.Close(fd)
}
