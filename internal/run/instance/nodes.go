package instance

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"minato/internal/sys/lockfile"
)

// NodeNames returns the names of the nodes.
func (c Config) NodeNames() (names []string) {
	for _, n := range c.Nodes {
		names = append(names, n.Name)
	}
	return names
}

// podRangeIndex returns which subnet of the pod range the i-th node uses, counting from 1. Config.Nodes is sorted by
// it.
func (c Config) podRangeIndex(i int) int { return cmp.Or(c.Nodes[i].PodRangeIndex, i+1) }

// editNodes returns c with edit applied to a copy of its nodes. Every remaining node keeps its pod range.
func (c Config) editNodes(edit func([]Node) []Node) Config {
	// A PodRangeIndex of zero depends on the node's position, which the edit may change. Store the actual index first.
	nodes := slices.Clone(c.Nodes)
	for i := range nodes {
		nodes[i].PodRangeIndex = c.podRangeIndex(i)
	}

	c.Nodes = edit(nodes)
	c.NodesChanged = true
	return c
}

// WithNode returns c with n added. The node gets the first free pod range. If n has no name or no addresses, it gets
// the first free ones.
func (c Config) WithNode(n Node) (_ Config, added Node, err error) {
	if c.HostIsNode {
		return c, n, errors.New("with --host, this machine is the only node; more nodes need a cluster without --host")
	}

	names := c.NodeNames()
	if slices.Contains(names, n.Name) {
		return c, n, fmt.Errorf("node %s already exists; choose another name, or none for the next free one", n.Name)
	}

	for i := 1; n.Name == ""; i++ {
		if name := fmt.Sprintf("node%d", i); !slices.Contains(names, name) {
			n.Name = name
		}
	}

	// Find the first unused pod range. The nodes are sorted by pod range, so its index is also where to insert the node.
	freeIndex := 0
	for freeIndex < len(c.Nodes) && c.podRangeIndex(freeIndex) == freeIndex+1 {
		freeIndex++
	}

	c = c.editNodes(func(nodes []Node) []Node { return slices.Insert(nodes, freeIndex, n) })
	c, err = c.Complete(0)
	if err != nil {
		return c, n, err
	}

	// Complete has assigned the addresses. Reject the network and broadcast addresses, and load balancer addresses.
	added = c.Nodes[freeIndex]
	for i, a := range added.Addrs {
		network := c.Families[i].NodeCIDR
		isBroadcast := a.Is4() && !network.Contains(a.Next())
		if a == network.Addr() || isBroadcast {
			return c, n, fmt.Errorf("%s stands for the whole network %s; give node %s another address, as NAME=ADDRESS", a,
				network, n.Name)
		}
		for _, r := range c.LoadBalancerRanges {
			if r.Contains(a) {
				return c, n, fmt.Errorf("%s is in --lb-range %s; give node %s another address, as NAME=ADDRESS", a, r, n.Name)
			}
		}
	}
	return c, added, nil
}

// WithoutNode returns c with the named node removed. It fails if no node would remain.
func (c Config) WithoutNode(name string) (Config, error) {
	c = c.editNodes(func(nodes []Node) []Node {
		return slices.DeleteFunc(nodes, func(n Node) bool { return n.Name == name })
	})
	if len(c.Nodes) == 0 {
		return c, fmt.Errorf("node %s is the only node; to remove the whole cluster, use `minato delete`", name)
	}
	return c, nil
}

// RemovedNodes returns the nodes that still have a state directory but are no longer in c.
func (i Instance) RemovedNodes(c Config) (removed []string, err error) {
	entries, err := os.ReadDir(i.NodeDir(""))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the folders of the nodes: %w", err)
	}

	names := c.NodeNames()
	for _, e := range entries {
		if e.IsDir() && isValidNodeName(e.Name()) && !slices.Contains(names, e.Name()) {
			removed = append(removed, e.Name())
		}
	}
	return removed, nil
}

// ErrNodesChanging means that another process is adding or removing a node; see LockNodes.
var ErrNodesChanging = errors.New("another `minato node add` or `remove` is at work; wait for its end")

// LockNodes serializes commands that add or remove nodes. The lock is held until unlock is called or the process exits.
func (i Instance) LockNodes() (unlock func(), err error) {
	f, err := lockfile.Lock(i.runPath("nodes.lock"))
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, ErrNodesChanging
	}
	if err != nil {
		return nil, err
	}
	return func() { f.Close() }, nil
}
