//go:build linux

package doctor

import (
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// probeInTempNetns runs probe in a temporary network namespace. The namespace needs no file, so this works on a full
// disk.
func probeInTempNetns(probe func() []Feature) (features []Feature) {
	err := netns.DoInNewNamespace(func() error {
		features = probe()
		return nil
	})
	if err != nil {
		return []Feature{{Name: "network namespaces", Err: err}}
	}
	return features
}

// ProbeServiceFeatures tests the nftables rules for Services and SCTP support, in a temporary network namespace.
func (h Host) ProbeServiceFeatures() []Feature {
	return probeInTempNetns(func() []Feature {
		families := []*rules.Family{rules.IPv4}
		if h.IPv6 {
			if !netns.HasIPv6() {
				return []Feature{{
					Name: "IPv6",
					Err:  unix.EAFNOSUPPORT,
					Fix:  "boot without ipv6.disable=1, or create the cluster with --ip-family ipv4",
				}}
			}
			families = append(families, rules.IPv6)
		}

		c, err := nfnl.Open(netns.NS{})
		if err != nil {
			return []Feature{nfTablesModule.toFeature(err)}
		}
		defer c.Close()

		return append(probeServiceRules(c, families), Feature{
			Name:            "SCTP",
			Module:          "sctp",
			KernelOption:    "IP_SCTP",
			ImpactIfMissing: "pods cannot use it",
			Err:             probeSocket(unix.AF_INET, unix.SOCK_STREAM, unix.IPPROTO_SCTP),
		})
	})
}

func probeSocket(family, kind, protocol int) error {
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol)
	if err == nil {
		unix.Close(fd)
	}
	return err
}

// ProbeNodeFeatures tests the kernel features that nodes need, in a temporary network namespace.
func (h Host) ProbeNodeFeatures() []Feature {
	return probeInTempNetns(func() (features []Feature) {
		nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return []Feature{{Name: "netlink", Err: err}}
		}
		defer nl.Close()

		bridge := netlink.NewLinkAttrs()
		bridge.Name = "br"
		veth := netlink.NewLinkAttrs()
		veth.Name = "one"

		if !h.IsNode {
			features = append(features, Feature{
				Name:         "bridge",
				Module:       "bridge",
				KernelOption: "BRIDGE",
				Err:          nl.LinkAdd(&netlink.Bridge{LinkAttrs: bridge}),
			})
		}

		return append(features,
			Feature{
				Name:         "veth",
				Module:       "veth",
				KernelOption: "VETH",
				Err:          nl.LinkAdd(&netlink.Veth{LinkAttrs: veth, PeerName: "two"}),
			},
			Feature{
				Name:         "packet sockets",
				Module:       "af_packet",
				KernelOption: "PACKET",
				Err:          probeSocket(unix.AF_PACKET, unix.SOCK_DGRAM, 0),
			},
			Feature{
				Name:            "overlayfs",
				Module:          "overlay",
				KernelOption:    "OVERLAY_FS",
				Err:             probeFilesystem("overlay"),
				ImpactIfMissing: "each container gets a slow copy of its image",
			})
	})
}

// probeFilesystem opens a file system type by name, which makes the kernel load its module. Nothing is mounted.
func probeFilesystem(name string) error {
	fd, err := unix.Fsopen(name, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("file system %s: %w", name, err)
	}
	return unix.Close(fd)
}
