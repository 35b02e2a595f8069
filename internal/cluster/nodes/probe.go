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
	"syscall"
	"time"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

const (
	probeInterval = 2 * time.Second
	probeTimeout  = time.Second
	// probeFailures is how often in a row a way has to fail. One failure may come from load, or be under repair.
	probeFailures = 3
)

// prober tries the ways between the host and virtual nodes. A connection from a node takes the same path through the
// host as one from its pods, because the node translates those to its own address.
type prober struct {
	last     time.Time
	found    []Finding
	failures map[Way]int
	next     int  // counts the rounds, so that the nodes take turns
	served   bool // the API has answered; until then, a refusal only means that it does not listen yet
}

// probe tries each way, and returns findings about those that keep failing.
func (n *Network) probe(ctx context.Context) ([]Finding, error) {
	p := &n.keeper.prober
	if n.lan == nil || time.Since(p.last) < probeInterval*3/4 {
		return p.found, nil
	}
	if p.failures == nil {
		p.failures = map[Way]int{}
	}
	p.last, p.found = time.Now(), nil
	linked := n.linkedNodes()
	if len(linked) == 0 {
		clear(p.failures)
		return nil, nil
	}
	p.next++
	node, b := linked[p.next%len(linked)], n.host.borders[0]
	p.judge(HostToNodes, n.reachNode(ctx, node), "this machine does not reach the nodes", n.host.suspects)
	if len(b.hostPorts) > 0 {
		api := netip.AddrPortFrom(b.HostAddr, b.hostPorts[0])
		err := tryTCP(ctx, node.ns, api.String())
		if p.served = p.served || err == nil; !p.served && errors.Is(err, syscall.ECONNREFUSED) {
			err = nil
		}
		p.judge(PodsToHost, err, "pods and nodes do not reach the API at "+api.String(), n.host.suspects)
	}
	return p.found, nil
}

func (p *prober) judge(way Way, err error, problem string, cause func() string) {
	if err == nil {
		p.failures[way] = 0
	} else if p.failures[way]++; p.failures[way] >= probeFailures {
		p.found = append(p.found, Finding{Broken: true, Cuts: way, Text: problem + "; " + cause()})
	}
}

// linkedNodes leaves out the nodes that the user has stopped or killed, and keeps a fixed order.
func (n *Network) linkedNodes() (all []*node) {
	for _, name := range slices.Sorted(maps.Keys(n.nodes)) {
		if port, err := n.lan.link(bridgePort(name)); err == nil && port != nil && port.Attrs().Flags&net.FlagUp != 0 {
			all = append(all, n.nodes[name])
		}
	}
	return all
}

// reachNode connects from the host to each address of a node, at a port that it opens for the purpose.
func (n *Network) reachNode(ctx context.Context, to *node) error {
	for _, addr := range to.Addrs {
		l, err := to.ns.Listen(ctx, "tcp", netip.AddrPortFrom(addr, 0).String())
		if err != nil {
			continue // not a fault of the host
		}
		err = tryTCP(ctx, n.host.ns, l.Addr().String())
		l.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

func tryTCP(ctx context.Context, from netns.NS, to string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := from.DialContext(ctx, "tcp", to)
	if err != nil {
		return err
	}
	return c.Close()
}

// suspects names the chains that may drop packets between the host and the nodes, with the commands that open them.
func (h *host) suspects() string {
	var named []string
	for _, b := range h.borders {
		for _, at := range []struct {
			hook nfnl.Hook
			p    passage
		}{{nfnl.Input, passage{in: b.link}}, {nfnl.Output, passage{out: b.link}}} {
			chains, _ := h.firewall().dropping(b, at.hook) // after an error, the general advice is left
			for _, ch := range chains {
				text := fmt.Sprintf("the chain %[3]s of the nftables table %[1]s %[2]s has the policy drop; "+
					"run: nft insert rule %[1]s %[2]s %[3]s %[4]s", ch.Family, ch.Table, ch.Name, at.p.nft())
				if !slices.Contains(named, text) {
					named = append(named, text)
				}
			}
		}
	}
	if len(named) > 0 {
		return strings.Join(named, "; ")
	}
	return fmt.Sprintf("a firewall rule or a route of this machine may be in the way: accept the packets of link %s, "+
		"and see `nft list ruleset`, `iptables-legacy -S` and `ip rule`", h.borders[0].link)
}
