// Package machine is for an instance whose only node is this machine itself (`minato up --host`). It finds the
// machine's addresses, follows their changes, and asks which addresses belong to other machines on the network.
package machine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/apply/status"
	"minato/internal/cluster/nodes"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/loadbalancer/announce/neighbours"
	"minato/internal/model"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

// OnHost sets the name, addresses and network of the node to those of this machine. The node stays on its link; see
// nodes.Preference. It also returns the routers of the network.
func OnHost(cfg instance.Config) (instance.Config, []netip.Addr, error) {
	if len(cfg.Nodes) > 1 {
		return cfg, nil, errors.New("--host allows only one node, this machine")
	}
	var node instance.Node
	if len(cfg.Nodes) == 1 {
		node = cfg.Nodes[0]
	}
	if node.Name == "" {
		name, err := os.Hostname()
		if err != nil {
			return cfg, nil, fmt.Errorf("get the name of this machine: %w", err)
		}
		node.Name = strings.ToLower(name)
	}
	families := append([]instance.Family{}, cfg.Families...)
	next := instance.Node{Name: node.Name, Chosen: node.Chosen, Former: slices.Clone(node.Former)}
	var routers []netip.Addr
	for i, f := range families {
		p := preference(cfg, node, i)
		found, err := nodes.FindMachineNetwork(netns.NS{}, f.IPv6, p)
		if err != nil {
			return cfg, nil, err
		}
		addr := found.Addr.Addr()
		if back := slices.IndexFunc(next.Former, func(p netip.Prefix) bool { return p.Addr() == addr }); back >= 0 {
			next.Former = slices.Delete(next.Former, back, back+1)
		} else if addr != p.Addr && p.Link != "" {
			next.Former = slices.Insert(next.Former, 0, netip.PrefixFrom(p.Addr, f.NodeCIDR.Bits()))
		}
		if found.Guest && found.Link != p.Link {
			found.Link = ""
		}
		families[i].NodeCIDR = found.Addr.Masked()
		next.Addrs, next.Links = append(next.Addrs, addr), append(next.Links, found.Link)
		routers = append(routers, found.Routers...)
	}
	next.Former = next.Former[:min(len(next.Former), maxFormer)]
	cfg.Nodes, cfg.Families = []instance.Node{next}, families
	return cfg, routers, nil
}

// maxFormer limits the addresses that a node remembers.
const maxFormer = 8

// preference returns where the node was so far in the IP family of an index.
func preference(cfg instance.Config, node instance.Node, family int) nodes.Preference {
	p := nodes.Preference{Former: node.Former}
	for _, a := range node.Addrs {
		if a.Is6() == cfg.Families[family].IPv6 {
			p.Addr, p.Chosen = a, slices.Contains(node.Chosen, a)
		}
	}
	if family < len(node.Links) {
		p.Link = node.Links[family]
	}
	for _, r := range cfg.LoadBalancer {
		p.Served = append(p.Served, r.First)
	}
	return p
}

// ErrMoved means that the machine has another address, so its node has to start again. Pods continue to run.
var ErrMoved = errors.New("this machine has another address")

// moveTimeout is how long an address may be gone, for example that of a lost wireless link, before another address of
// the machine replaces it.
const moveTimeout = 10 * time.Second

// Follow watches the machine's addresses until ctx ends, and tells the board while the node has none. If the node has
// to take another address, for example from DHCP, it returns ErrMoved.
func Follow(ctx context.Context, cfg instance.Config, board *status.Board, log *slog.Logger) error {
	changed, failed := wake.New(), make(chan error, 1)
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() { failed <- nodes.WatchMachine(ctx, changed.Notify) })
	own := cfg.Nodes[0]
	var gone time.Time // since when the node's address is missing
	later := time.NewTimer(moveTimeout)
	later.Stop()
	defer later.Stop()
	for {
		select {
		case err := <-failed:
			return err
		case <-changed:
		case <-later.C:
		}
		now, _, err := OnHost(cfg)
		if err == nil && slices.Equal(now.Nodes[0].Addrs, own.Addrs) && slices.Equal(now.Nodes[0].Links, own.Links) {
			gone = time.Time{}
			board.Observe("machine")
			continue
		}
		if err == nil {
			err = fmt.Errorf("%w: %v instead of %v", ErrMoved, now.Nodes[0].Addrs, own.Addrs)
		}
		if gone.IsZero() {
			log.Warn("this machine has lost its address", "address", own.Addrs, "error", err)
			gone = time.Now()
			later.Reset(moveTimeout)
		} else if errors.Is(err, ErrMoved) && time.Since(gone) >= moveTimeout {
			return err
		}
		board.Observe("machine", status.Finding{Part: "network", Broken: true,
			Text: fmt.Sprintf("the node waits for its address %v: %v", own.Addrs, err)})
	}
}

// Neighbours finds the other machines on the network that has these addresses of this machine. It calls taken with the
// addresses of the others.
func Neighbours(own []netip.Addr, taken func(map[netip.Addr]string), log *slog.Logger) *neighbours.Neighbours {
	return neighbours.New(neighbours.Config{Taken: taken, Log: log,
		Ask: func(ctx context.Context, addrs []netip.Addr) (map[netip.Addr]lan.MAC, error) {
			return owners(ctx, own, addrs)
		}})
}

// owners asks the links of the machine's own addresses for the owners of addrs, once for each IP family.
func owners(ctx context.Context, mine, addrs []netip.Addr) (map[netip.Addr]lan.MAC, error) {
	all := map[netip.Addr]lan.MAC{}
	for _, own := range mine {
		var family []netip.Addr
		for _, a := range addrs {
			if a.Is6() == own.Is6() {
				family = append(family, a)
			}
		}
		if len(family) == 0 {
			continue
		}
		link, err := lan.Open(netns.NS{}, own)
		if err != nil {
			return nil, err
		}
		owners, err := lan.Owners(ctx, link, family)
		if err != nil {
			return nil, err
		}
		maps.Copy(all, owners)
	}
	return all, nil
}

// maxProbed is the largest number of addresses that are probed at the start. In larger ranges, each address is probed
// when a Service is about to get it.
const maxProbed = 1024

// Probe reports which addresses of --lb-range belong to other machines, so that no Service gets them. It fails if all
// do.
func Probe(ctx context.Context, n *neighbours.Neighbours, ranges []model.AddrRange, p *progress.Progress) error {
	var addrs []netip.Addr
	for _, r := range ranges {
		for a := r.First; r.Contains(a) && len(addrs) <= maxProbed; a = a.Next() {
			addrs = append(addrs, a)
		}
	}
	if len(addrs) == 0 || len(addrs) > maxProbed {
		return nil
	}
	taken, err := n.Look(ctx, addrs)
	if err != nil {
		return fmt.Errorf("probe the addresses of --lb-range: %w", err)
	}
	owners := n.Taken()
	for _, a := range taken {
		p.Say("  %s belongs to %s; no Service gets it", a, owners[a])
	}
	if len(taken) == len(addrs) {
		return errors.New(
			"all addresses of --lb-range belong to other machines; choose a range that your router does not assign")
	}
	return nil
}
