// Package netns creates, deletes and enters network namespaces, and opens sockets in them.
//
// A socket stays in the namespace in which it was made, so one process can serve many nodes. A thread enters a
// namespace with setns(2) and is locked to its goroutine meanwhile. `ip netns exec` is never used, because it remounts
// /sys and hides cgroups.
//
// The package does not configure links, addresses or routes. On other systems than Linux, only the zero NS works.
package netns

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"
)

// Dir is the directory where named namespaces are mounted. iproute2 uses it too, so `ip netns list` shows ours.
const Dir = "/run/netns"

// NS refers to a network namespace. The zero value is the namespace of the process itself. An NS holds no resources and
// is safe for concurrent use.
type NS struct{ path string }

// FromPath returns the namespace that is mounted at path. An empty path means the process's own namespace.
func FromPath(path string) NS { return NS{path} }

// Path returns the mount point of the namespace; empty for the process's own.
func (n NS) Path() string { return n.path }

// IsHost reports whether n is the process's own namespace.
func (n NS) IsHost() bool { return n.path == "" }

func (n NS) String() string {
	if n.path == "" {
		return "host"
	}
	return filepath.Base(n.path)
}

// HostAddrs returns the addresses in the process's own namespace.
func HostAddrs() (addrs []netip.Addr, err error) {
	all, err := net.InterfaceAddrs()
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs, err
}

// openInNamespace opens a socket in the namespace.
func openInNamespace[T any](n NS, socket func() (T, error)) (s T, err error) {
	err = n.Do(func() (err error) {
		s, err = socket()
		return err
	})
	return s, err
}

// Listen is like net.Listen, but in the namespace.
func (n NS) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return openInNamespace(n, func() (net.Listener, error) { return new(net.ListenConfig).Listen(ctx, network, address) })
}

// ListenPacket is like net.ListenPacket, but in the namespace.
func (n NS) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return openInNamespace(n, func() (net.PacketConn, error) {
		return new(net.ListenConfig).ListenPacket(ctx, network, address)
	})
}

// DialContext connects from the namespace. The address must contain an IP address, because a name would be resolved in
// another goroutine and therefore in another namespace.
func (n NS) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return openInNamespace(n, func() (net.Conn, error) { return new(net.Dialer).DialContext(ctx, network, address) })
}
