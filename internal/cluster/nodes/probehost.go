//go:build linux

package nodes

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// findDownLinks reports a problem if the interface with a Host node's address is down or has no carrier. Other machines
// then cannot reach the LoadBalancer IPs. A missing address is reported elsewhere.
func (h *host) findDownLinks(context.Context) (found []HostProblem, err error) {
	for _, b := range h.boundaries {
		if b.hostNode == nil {
			continue
		}

		link, err := h.linkByAddr(b.hostNode.addr)
		if err != nil {
			return nil, err
		}
		if link == nil || link.Attrs().RawFlags&unix.IFF_LOWER_UP != 0 {
			continue
		}

		state := "has no carrier"
		fix := "check its cable or wireless connection"
		if link.Attrs().Flags&net.FlagUp == 0 {
			state = "is down"
			fix = "run: ip link set " + link.Attrs().Name + " up"
		}

		f := HostProblem{
			IsError:      true,
			BlockedPaths: LANToServices,
			Text: fmt.Sprintf(
				"link %s %s, so other machines do not reach Services; %s", link.Attrs().Name, state, fix),
		}
		if !slices.Contains(found, f) {
			found = append(found, f)
		}
	}
	return found, nil
}

// podNamespaces returns the network namespaces of a Host node's pods. It searches the mounts, so it works after a
// restart too.
func (h *host) podNamespaces() (namespaces []netns.NS, err error) {
	links, err := h.listLinks()
	if err != nil {
		return nil, err
	}

	mounts, err := os.ReadFile("/proc/self/mounts")
	for line := range strings.Lines(string(mounts)) { // each line starts with: device, mount point, type
		fields := strings.Fields(line)
		if len(fields) < 3 || fields[2] != "nsfs" {
			continue
		}

		file, err := os.Open(fields[1])
		if err != nil {
			continue // the pod has ended
		}

		// A namespace is a pod's if one of the instance's veth links has its peer there.
		id, err := h.GetNetNsIdByFd(int(file.Fd()))
		file.Close()
		isPeer := func(l netlink.Link) bool { return l.Attrs().NetNsID == id && l.Attrs().Alias == ownerMark(h.instance) }
		if err == nil && id >= 0 && slices.ContainsFunc(links, isPeer) {
			namespaces = append(namespaces, netns.FromPath(fields[1]))
		}
	}
	return namespaces, err
}

// canProbeFromPod reports whether a failed probe from this pod would show a fault of the host. That is not so if the
// pod has its own firewall or VPN, is starting or stopping, or is isolated by a NetworkPolicy.
func (n *Network) canProbeFromPod(ns netns.NS, b boundary) bool {
	pod, err := openHandleWithNFT(ns)
	if err != nil {
		return false
	}
	defer pod.Close()

	// Any nftables table means that the pod has its own firewall, and another gateway means that it has its own routing.
	for _, family := range []nfnl.Family{b.nftFamily(), nfnl.Inet} {
		if tables, err := pod.nft.Tables(family); err != nil || len(tables) > 0 {
			return false
		}
	}

	routes, err := pod.RouteGet(b.hostNode.addr.AsSlice())
	if err != nil || len(routes) == 0 || !routes[0].Gw.Equal(b.podGateway().AsSlice()) {
		return false
	}

	addr, _ := netip.AddrFromSlice(routes[0].Src)
	if denies := n.config.PolicyDenies; denies != nil && denies(addr.Unmap(), b.apiAddr()) {
		return false
	}
	return !iptablesLegacy{nsHandle: pod, ipv6: b.isIPv6()}.inUse()
}

// probeFromPod tests the path from a pod of a Host node to the API. It reuses one pod while that works, so that the
// cost does not grow with the number of pods.
func (n *Network) probeFromPod(ctx context.Context) error {
	p := &n.reconciler.prober
	b := n.host.boundaries[0]
	if len(b.hostPorts) == 0 {
		return nil
	}
	hasGoodPod := !p.lastGoodPodNetns.IsHost() // unset means the host's namespace
	if hasGoodPod && n.canProbeFromPod(p.lastGoodPodNetns, b) && p.probeAPI(ctx, p.lastGoodPodNetns, b) == nil {
		return nil
	}

	p.lastGoodPodNetns = netns.NS{}
	if link, err := n.host.linkByAddr(b.hostNode.addr); err != nil || link == nil {
		return nil // the node's address is missing, which is reported elsewhere
	}

	pods, _ := n.host.podNamespaces() // without a pod, there is nothing to probe
	// Probe from the first suitable pod, and start the search at a different pod in each round.
	for i := range pods {
		if pod := pods[(p.round+i)%len(pods)]; n.canProbeFromPod(pod, b) {
			err := p.probeAPI(ctx, pod, b)
			if err == nil {
				p.lastGoodPodNetns = pod
			}
			return err
		}
	}
	return nil
}
