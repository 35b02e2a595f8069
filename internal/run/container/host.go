package container

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"minato/internal/sys/idmap"
	"minato/internal/sys/netns"
)

// EngineHostAddrs returns the addresses of the machine that runs this Docker or Podman container. ok is false outside a
// container.
func EngineHostAddrs(ctx context.Context) (addrs []netip.Addr, ok bool) {
	names := []string{"host.docker.internal."}
	if fileExists("/run/.containerenv") { // Podman
		names = slices.Insert(names, 0, "host.containers.internal.")
	} else if !fileExists("/.dockerenv") { // not Docker either
		return nil, false
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	for _, name := range names {
		addrs, _ = net.DefaultResolver.LookupNetIP(ctx, "ip", name)
		if len(addrs) > 0 {
			break
		}
	}

	// Docker on Linux has no DNS name for the host, so use the default gateways. That does not work for a rootless engine
	// (recognized by its partial UID map), whose gateway is the engine's own network namespace and not the host.
	if len(addrs) == 0 && !idmap.Read(idmap.UIDMapFile).IsPartial() {
		_, gateway4 := netns.NS{}.Uplink(false)
		_, gateway6 := netns.NS{}.Uplink(true)
		addrs = []netip.Addr{gateway4, gateway6}
	}

	for i := range addrs {
		addrs[i] = addrs[i].Unmap()
	}

	return slices.DeleteFunc(addrs, func(a netip.Addr) bool {
		return !a.IsValid() || a.IsLoopback() || (a.Is6() && a.IsLinkLocalUnicast())
	}), true
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
