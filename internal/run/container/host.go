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

// EngineHostAddrs returns the addresses of the machine that runs this container of Docker or Podman. ok is false
// outside of one. Docker on Linux has no name for its host, which is the container's gateway there.
// The gateway of a rootless engine is only a namespace of that engine.
func EngineHostAddrs(ctx context.Context) (addrs []netip.Addr, ok bool) {
	exists := func(file string) bool { _, err := os.Stat(file); return err == nil }
	names := []string{"host.docker.internal."}
	if exists("/run/.containerenv") {
		names = slices.Insert(names, 0, "host.containers.internal.")
	} else if !exists("/.dockerenv") {
		return nil, false
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	for _, name := range names {
		if addrs, _ = net.DefaultResolver.LookupNetIP(ctx, "ip", name); len(addrs) > 0 {
			break
		}
	}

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
