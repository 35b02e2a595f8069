//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"minato/internal/sys/netns"
)

// Network is the running network of an instance. Its methods are safe for concurrent use.
type Network struct {
	// Notices list what the user still has to do on the host.
	Notices []Notice

	config Config
	host   *host
	lan    *lan // nil with a Host node
	nodes  map[string]*node

	reconciler reconciler
}

// Notice describes something that the user has to do. Until then, parts of the network may not work.
type Notice struct {
	Problem string // one sentence
	Command string // the exact command to run
}

// ErrNodeNotFound marks errors about a node that the network does not have.
var ErrNodeNotFound = errors.New("no such node")

// Up creates the network, or repairs an existing one without disturbing running pods. It removes nodes that are no
// longer in cfg. Only one Up or Delete may run at a time for an instance.
//
// Callers can test the error for ErrRangeInUse and ErrOtherCluster. After an error, the network is left half built, for
// another Up to finish or for Delete to remove.
func Up(ctx context.Context, cfg Config) (*Network, error) {
	cfg.Nodes = slices.Clone(cfg.Nodes)
	cfg.Families = slices.Clone(cfg.Families)

	host, err := openHost(cfg)
	if err != nil {
		return nil, err
	}

	n := &Network{config: cfg, host: host, nodes: map[string]*node{}}
	if err := n.up(ctx, cfg); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// up does the work of Up: it checks the host, removes unwanted namespaces, and then sets up the filter, the LAN,
// forwarding and the nodes.
func (n *Network) up(ctx context.Context, c Config) error {
	if err := checkRanges(n.host.nsHandle, c); err != nil {
		return err
	}

	j, err := openJournal(c.StateDir)
	if err != nil {
		return err
	}

	var kept []string // paths of the namespaces that c needs; a Host node needs none
	if c.usesHostNode() {
		if err := n.host.checkOtherCluster(c.DataPath, j); err != nil {
			return err
		}
		if err := j.record(func() { j.DataPath = c.DataPath }); err != nil {
			return err
		}
	} else {
		kept = append(kept, NetnsPath(c.Name, lanName))
		for _, n := range c.Nodes {
			kept = append(kept, NetnsPath(c.Name, n.Name))
		}
	}

	// Delete the namespaces of removed nodes, and then drop them from the journal.
	own := namespaces{c.Name, j}
	if err := own.deleteAllExcept(ctx, kept...); err != nil {
		return err
	}

	err = j.record(func() {
		j.Netns = slices.DeleteFunc(j.Netns, func(path string) bool { return !slices.Contains(kept, path) })
	})
	if err != nil {
		return err
	}
	if err := n.updateRangeLayout(); err != nil {
		return err
	}
	if err := n.host.installFilter(j); err != nil {
		return err
	}

	if !c.usesHostNode() {
		if n.lan, err = createLAN(own, n.host.sysctlWriter, c.Families[0].NodeCIDR.Addr()); err != nil {
			return err
		}
		if err := n.host.connectToLAN(ctx, n.lan); err != nil {
			return err
		}
	}

	if n.Notices, err = n.host.enableForwarding(); err != nil {
		return err
	}

	for _, wanted := range c.Nodes {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err := n.addNode(ctx, wanted, c, own); err != nil {
			return err
		}
	}
	return nil
}

// addNode creates or repairs a node's namespace, and restores the routes and hostPorts of its pods. If the host itself
// is the node, it sets the conntrack sysctls instead of creating a namespace.
func (n *Network) addNode(ctx context.Context, wanted Node, c Config, own namespaces) (err error) {
	var s *nsHandle
	if wanted.IsHost {
		s, err = openHandleWithNFT(c.HostNetns)
	} else {
		s, err = own.openOrCreate(wanted.Name)
	}
	if err != nil {
		return err
	}

	created := newNode(wanted, s, n.host.sysctlWriter, c)
	n.nodes[wanted.Name] = created
	if wanted.IsHost { // installFilter has loaded conntrack, so its sysctls exist
		created.ports.backupFile = hostPortBackupFile(c.StateDir)
		err = n.host.setConntrack(own.journal)
	} else {
		err = created.repair(ctx, n.lan, c.Nodes)
	}
	if err != nil {
		return err
	}
	if err := errors.Join(created.repairPodRoutes(), created.restorePodSources()); err != nil {
		return err
	}
	return created.ports.loadExisting()
}

// Delete removes the network and restores the host, even after a crash or an incomplete Up. It uses only cfg.Name,
// cfg.StateDir and cfg.HostNetns. It continues after errors and returns them all; it can then be called again.
//
// The notices tell the user whether IP forwarding stays on for programs such as Docker.
func Delete(ctx context.Context, cfg Config) ([]Notice, error) {
	host, err := openHost(cfg)
	if err != nil {
		return nil, err
	}
	defer host.Close()

	j, err := openJournal(cfg.StateDir)
	if err != nil {
		return nil, err
	}

	notices, err := host.restore(j)
	if err := errors.Join(err, namespaces{cfg.Name, j}.deleteAllExcept(ctx)); err != nil {
		return notices, fmt.Errorf("remove the network of %s: %w", cfg.Name, err)
	}
	return notices, j.remove()
}

// ErrHostNode says that a node cannot be connected or disconnected, because it is the host itself.
var ErrHostNode = errors.New("the node is the host itself")

// SetConnected disconnects a node from the LAN like a pulled cable, or connects it again and waits until the link is
// up. The pods of a disconnected node keep running, but cannot be reached from outside the node. The next Up connects
// the node again, unless Node.Disconnected is set.
func (n *Network) SetConnected(ctx context.Context, name string, linked bool) error {
	node, err := n.node(name)
	if err != nil {
		return err
	}
	if node.IsHost {
		return ErrHostNode
	}
	_, err = n.lan.connectPort(ctx, bridgePortName(name), node.nsHandle, nodeUplink, node.Addrs[0], linked)
	return err
}

// Netns returns the namespace of a node, for sockets and processes. The error is ErrNodeNotFound if the network has no
// such node.
func (n *Network) Netns(name string) (netns.NS, error) {
	node, err := n.node(name)
	if err != nil {
		return netns.NS{}, err
	}
	return node.ns, nil
}

// IsNodeMAC reports whether a hardware address on the LAN belongs to a virtual node.
func (c Config) IsNodeMAC(mac net.HardwareAddr) bool {
	return slices.ContainsFunc(c.Nodes,
		func(node Node) bool { return !node.IsHost && slices.Equal(mac, hardwareAddr(node.Addrs[0])) })
}

func (n *Network) node(name string) (*node, error) {
	if node, ok := n.nodes[name]; ok {
		return node, nil
	}
	return nil, fmt.Errorf("%w: %q", ErrNodeNotFound, name)
}

// Close closes the netlink sockets of the Network, which must not be used afterwards. The network itself stays up.
func (n *Network) Close() {
	for _, node := range n.nodes {
		node.Close()
	}
	if n.lan != nil {
		n.lan.Close()
	}
	n.host.Close()
}
