//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

const (
	probeInterval = 2 * time.Second
	// podProbeInterval replaces probeInterval on a Host node while probes succeed. It is longer, because there the probes
	// are sent from inside the user's pods, where the user may notice them.
	podProbeInterval = 6 * time.Second
	// A probe's timeout is split into several polls, so that a brief freeze of the machine costs only one poll.
	probePollTimeout = 100 * time.Millisecond
	maxProbePolls    = 10
	// probeFailureThreshold is how many probes in a row must fail. A single failure may come from load, or from a fault
	// that is being repaired.
	probeFailureThreshold = 3
)

// prober tests connectivity between the host and the nodes with real TCP connections. Probing from a node also covers
// its pods, because the node masquerades their connections.
type prober struct {
	lastProbeAt      time.Time
	problems         []HostProblem
	failures         map[TrafficPath]int
	round            int      // selects the node or pod to probe next
	hasReachedAPI    bool     // before the first success, a refused connection is not a failure
	lastGoodPodNetns netns.NS // on a Host node, the pod that last reached the API
}

// probePaths tests connectivity between the host and the cluster, and reports the paths that keep failing. If the next
// probe is not due yet, it returns the previous result.
func (n *Network) probePaths(ctx context.Context) ([]HostProblem, error) {
	p := &n.reconciler.prober
	interval := probeInterval
	if n.lan == nil && p.failures[PodsToHost] == 0 {
		interval = podProbeInterval
	}
	// This runs once per reconcileInterval. Subtract half of that, so that timer jitter cannot delay a probe by a whole
	// run.
	if time.Since(p.lastProbeAt) < interval-reconcileInterval/2 {
		return p.problems, nil
	}
	if p.failures == nil {
		p.failures = map[TrafficPath]int{}
	}

	p.lastProbeAt = time.Now()
	p.problems = nil
	p.round++
	if n.lan == nil { // the host itself is the node
		p.recordResult(PodsToHost, n.probeFromPod(ctx), "pods do not reach the API", n.host.describeSuspectChains)
		return p.problems, nil
	}

	connected := n.connectedNodes()
	if len(connected) == 0 {
		clear(p.failures)
		return nil, nil
	}

	// Probe one node per round, in turn.
	node := connected[p.round%len(connected)]
	b := n.host.boundaries[0]
	p.recordResult(HostToNodes, n.probeNode(ctx, node), "this machine does not reach the nodes",
		n.host.describeSuspectChains)
	if len(b.hostPorts) > 0 {
		p.recordResult(PodsToHost, p.probeAPI(ctx, node.ns, b),
			"pods and nodes do not reach the API at "+b.apiAddr().String(),
			n.host.describeSuspectChains)
	}
	return p.problems, nil
}

// CanReachAPI tries whether a node can connect to the API. A Host node always can, over loopback.
func (n *Network) CanReachAPI(ctx context.Context, name string) bool {
	node, err := n.node(name)
	return err == nil && (node.IsHost || probeTCP(ctx, node.ns, n.host.boundaries[0].apiAddr()) == nil)
}

// apiAddr returns the address at which pods and nodes reach the API server. b.hostPorts must not be empty.
func (b boundary) apiAddr() netip.AddrPort {
	if b.hostNode != nil {
		return netip.AddrPortFrom(b.hostNode.addr, b.hostPorts[0])
	}
	return netip.AddrPortFrom(b.HostAddr, b.hostPorts[0])
}

// probeAPI connects to the API from a namespace. Until the first success, a refused connection is no error, because the
// API may still be starting.
func (p *prober) probeAPI(ctx context.Context, from netns.NS, b boundary) error {
	err := probeTCP(ctx, from, b.apiAddr())
	// A Host node's firewall may accept only DNATed connections. So also try the ClusterIP of the Service "kubernetes",
	// which is the first address of the Service range.
	service := netip.AddrPortFrom(b.ServiceCIDR.Addr().Next(), 443)
	if err != nil && b.hostNode != nil && probeTCP(ctx, from, service) == nil {
		err = nil
	}
	p.hasReachedAPI = p.hasReachedAPI || err == nil
	if !p.hasReachedAPI && errors.Is(err, unix.ECONNREFUSED) {
		return nil
	}
	return err
}

// recordResult counts the consecutive failures of a path, and reports a problem once they reach the threshold.
func (p *prober) recordResult(path TrafficPath, err error, problem string, cause func() string) {
	if err == nil {
		p.failures[path] = 0
		return
	}

	p.failures[path]++
	if p.failures[path] >= probeFailureThreshold {
		p.problems = append(p.problems, HostProblem{
			IsError:      true,
			BlockedPaths: path,
			causeUnknown: true,
			Text:         problem + "; " + cause(),
		})
	}
}

// connectedNodes returns the nodes that the user has not stopped or killed, sorted by name.
func (n *Network) connectedNodes() (connected []*node) {
	for _, name := range slices.Sorted(maps.Keys(n.nodes)) {
		if port, err := n.lan.findLink(bridgePortName(name)); err == nil && port != nil &&
			port.Attrs().Flags&net.FlagUp != 0 {
			connected = append(connected, n.nodes[name])
		}
	}
	return connected
}

// probeNode connects from the host to a temporary listener on each address of a node.
func (n *Network) probeNode(ctx context.Context, to *node) error {
	for _, addr := range to.Addrs {
		l, err := to.ns.Listen(ctx, "tcp", netip.AddrPortFrom(addr, 0).String())
		if err != nil {
			continue // says nothing about the host's firewall or routes
		}
		err = probeTCP(ctx, n.host.ns, l.Addr().(*net.TCPAddr).AddrPort())
		l.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

// probeTCP tests whether a TCP handshake succeeds. It uses a non-blocking connect, which the kernel completes even
// while this process is stalled. A net.Dialer would report a false timeout in that case.
func probeTCP(ctx context.Context, from netns.NS, to netip.AddrPort) error {
	family, addr := netns.Sockaddr(to)
	var fd int
	err := from.Do(func() (err error) {
		fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	// Calling connect again returns the state of the handshake. A poll interrupted by a signal is not counted.
	for step := 0; ctx.Err() == nil; {
		if err := unix.Connect(fd, addr); !errors.Is(err, unix.EINPROGRESS) && !errors.Is(err, unix.EALREADY) {
			return err
		}
		if step == maxProbePolls {
			return unix.ETIMEDOUT
		}
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, int(probePollTimeout.Milliseconds()))
		if !errors.Is(err, unix.EINTR) {
			step++
		}
	}
	return ctx.Err()
}

// describeSuspectChains names the chains that may drop packets between the host and the cluster, with the commands that
// open them.
func (h *host) describeSuspectChains() string {
	var named []string
	b := h.boundaries[0]
	chains, _ := h.foreignChains(b) // after an error, only the general advice below is given
	for _, ch := range chains {
		// minato inserts accept rules into iptables' INPUT and OUTPUT chains, so those cannot be the cause.
		opened := ch.Family != nfnl.Inet && ch.Table == filterTable && (ch.Name == inputChain || ch.Name == outputChain)
		if ch.PolicyDrop && !opened && (ch.Hook == nfnl.Input || ch.Hook == nfnl.Output) {
			named = append(named, fmt.Sprintf("the chain %s of the nftables table %s %s has the policy drop; run: %s",
				ch.Name, ch.Family, ch.Table, b.fixCommands(ch, 0)))
		}
	}

	if len(named) > 0 {
		return strings.Join(named, "; ")
	}

	from := "link " + b.hostLink
	if b.hostNode != nil {
		from = b.PodCIDR.String()
	}

	return fmt.Sprintf("a firewall rule or a route of this machine may be in the way: accept the packets of %s, "+
		"and see `nft list ruleset`, `iptables-legacy -S` and `ip rule`", from)
}
