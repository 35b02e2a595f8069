//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/cluster/cni"
	"minato/internal/sys/netns"
)

// podGateway4 and podGateway6 are the default gateways of every pod. No interface has these addresses. Instead, the pod
// has a permanent neighbor entry that maps them to the node's end of its veth pair.
var (
	podGateway4 = netip.AddrFrom4([4]byte{169, 254, 1, 1})
	podGateway6 = netip.MustParseAddr("fe80::1")
)

func (f Family) podGateway() netip.Addr {
	if f.isIPv6() {
		return podGateway6
	}
	return podGateway4
}

// AttachRequest asks to connect a pod to its node with a veth pair. A hostNetwork pod gets the node's namespace
// instead.
type AttachRequest struct {
	Node        string
	Netns       string // path where the sandbox's network namespace is mounted
	ContainerID string // the sandbox's ID, which identifies the link in later calls
	IfName      string // name of the interface inside the pod; empty means eth0
	HostNetwork bool
	Ports       []PortMapping // the pod's hostPorts; ignored with HostNetwork
}

// AttachResult describes the link and the addresses of a pod.
type AttachResult struct {
	IfName   string         // empty with HostNetwork
	MAC      string         // empty with HostNetwork
	Addrs    []netip.Prefix // the pod's address in each IP family; the node's with HostNetwork
	Gateways []netip.Addr   // one per family; none with HostNetwork
}

// Attach connects a sandbox to its node and allocates its addresses. It is idempotent, so a second call completes an
// interrupted one. On error, it deletes the pod's veth pair, and returns ErrNodeNotFound, ErrPodCIDRExhausted or an
// error from the kernel.
func (n *Network) Attach(ctx context.Context, req AttachRequest) (AttachResult, error) {
	node, err := n.node(req.Node)
	if err != nil {
		return AttachResult{}, err
	}
	if err := ctx.Err(); err != nil {
		return AttachResult{}, err
	}
	if req.HostNetwork {
		return node.attachHostNetwork(req)
	}
	if req.IfName == "" {
		req.IfName = "eth0"
	}

	node.mu.Lock()
	defer node.mu.Unlock()

	result, err := node.attachPod(ctx, req)
	if err != nil {
		err = fmt.Errorf("attach container %s to node %s: %w", req.ContainerID, req.Node, err)
		return AttachResult{}, errors.Join(err, node.deleteLink(podLinkName(req.ContainerID)))
	}
	return result, nil
}

// attachHostNetwork replaces the sandbox's network namespace with the node's.
func (n *node) attachHostNetwork(req AttachRequest) (AttachResult, error) {
	path := n.ns.Path()
	if path == "" {
		path = "/proc/thread-self/ns/net"
	}
	return AttachResult{Addrs: n.prefixes()}, cni.BindNodeNetns(req.Netns, path)
}

// Detach removes the link and the port mappings that Attach has made. It is no error if they are gone already. Only
// ContainerID is required; if Node is set, Detach searches only that node. A sandbox with HostNetwork has nothing to
// remove.
func (n *Network) Detach(ctx context.Context, req AttachRequest) error {
	for name, node := range n.nodes {
		if req.Node != "" && name != req.Node {
			continue
		}
		node.mu.Lock()
		link := podLinkName(req.ContainerID)
		err := errors.Join(node.deleteLink(link), node.ports.setMappings(link, nil, nil))
		node.mu.Unlock()
		if err != nil {
			return fmt.Errorf("detach container %s: %w", req.ContainerID, err)
		}
	}
	return nil
}

// attachPod finds or creates the pod's veth pair and its addresses. The caller must hold n.mu.
func (n *node) attachPod(ctx context.Context, req AttachRequest) (AttachResult, error) {
	pod, err := openHandle(netns.FromPath(req.Netns))
	if err != nil {
		return AttachResult{}, err
	}
	defer pod.Close()

	// Set both MAC addresses at creation, because the static neighbor entries below need them.
	nodeEnd, podEnd, err := ensureVethPair(vethEnd{n.nsHandle, podLinkName(req.ContainerID), hardwareAddr(podGateway4)},
		vethEnd{pod, req.IfName, podHardwareAddr(req.ContainerID)})
	if err != nil {
		return AttachResult{}, err
	}

	if n.IsHost { // the alias lets Delete tell our veth from the machine's other interfaces
		if err := n.LinkSetAlias(nodeEnd, ownerMark(n.instance)); err != nil {
			return AttachResult{}, err
		}
	}

	sysctls := podLinkSysctls(nodeEnd.Attrs().Name)
	if usesLoopback(req.Ports) {
		sysctls = append(sysctls, sysctl{"net/ipv4/conf/" + nodeEnd.Attrs().Name + "/route_localnet", "1", false})
	}
	if err := n.setSysctls(n.ns, sysctls); err != nil {
		return AttachResult{}, err
	}
	if err := n.configureLink(nodeEnd, nil); err != nil {
		return AttachResult{}, err
	}

	result := AttachResult{IfName: req.IfName, MAC: podEnd.Attrs().HardwareAddr.String()}
	for i, f := range n.families {
		addr, err := n.allocatePodAddr(i, nodeEnd)
		if err != nil {
			return AttachResult{}, err
		}
		result.Addrs = append(result.Addrs, singleIPPrefix(addr))
		result.Gateways = append(result.Gateways, f.podGateway())
		if err := setNeighbour(n.nsHandle, nodeEnd, addr, podEnd); err != nil {
			return AttachResult{}, err
		}
	}

	if slices.ContainsFunc(n.families, Family.isIPv6) {
		if err := n.setSysctls(pod.ns, ipv6LinkSysctls("all", "default", "lo", req.IfName)); err != nil {
			return AttachResult{}, err
		}
	}

	if err := pod.configurePodLink(podEnd, nodeEnd, result); err != nil {
		return AttachResult{}, err
	}
	if err := n.ports.setMappings(nodeEnd.Attrs().Name, result.Addrs, req.Ports); err != nil {
		return AttachResult{}, err
	}

	n.waitLinkReady(ctx, nodeEnd)
	pod.waitLinkReady(ctx, podEnd)
	return result, nil
}

// configurePodLink sets the addresses and default routes on link, the pod's end of a veth pair.
func (pod *nsHandle) configurePodLink(link, nodeEnd netlink.Link, r AttachResult) error {
	if err := pod.setAddresses(link, r.Addrs); err != nil {
		return err
	}
	if err := pod.configureLink(link, nil); err != nil {
		return err
	}

	// No interface has the gateway's address, so it needs a static neighbour entry and an on-link route.
	for _, gw := range r.Gateways {
		if err := setNeighbour(pod, link, gw, nodeEnd); err != nil {
			return err
		}
		defaultRoute := netlink.Route{
			Dst:       toIPNet(netip.PrefixFrom(unspecifiedAddr(gw.AsSlice()), 0)),
			LinkIndex: link.Attrs().Index,
			Gw:        gw.AsSlice(),
			Flags:     unix.RTNH_F_ONLINK,
		}
		if err := pod.RouteReplace(&defaultRoute); err != nil {
			return fmt.Errorf("add route %s in the pod: %w", defaultRoute, err)
		}
	}
	return nil
}

// setNeighbour adds a permanent neighbour entry for an address at the other end of a link, so that no packet waits for
// ARP.
func setNeighbour(s *nsHandle, l netlink.Link, addr netip.Addr, other netlink.Link) error {
	err := s.NeighSet(&netlink.Neigh{
		LinkIndex:    l.Attrs().Index,
		State:        netlink.NUD_PERMANENT,
		IP:           addr.AsSlice(),
		HardwareAddr: other.Attrs().HardwareAddr,
	})
	if err != nil {
		return fmt.Errorf("set neighbour %s of %s: %w", addr, l.Attrs().Name, err)
	}
	return nil
}
