// Package machine supports instances whose only node is the host itself (`minato up --host`). It finds the host's
// addresses, watches them for changes, and probes for addresses that other machines on the network use.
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

// ConfigureHostNode sets the node's name, addresses and network to those of the host, and also returns the network's
// routers. The node keeps its previous interface where possible; see nodes.AddrPreference.
func ConfigureHostNode(cfg instance.Config) (instance.Config, []netip.Addr, error) {
	if len(cfg.Nodes) > 1 {
		return cfg, nil, errors.New("--host allows only one node, this machine")
	}

	var previous instance.Node
	if len(cfg.Nodes) == 1 {
		previous = cfg.Nodes[0]
	}

	if previous.Name == "" {
		name, err := os.Hostname()
		if err != nil {
			return cfg, nil, fmt.Errorf("get the name of this machine: %w", err)
		}
		previous.Name = strings.ToLower(name)
	}

	families := append([]instance.Family{}, cfg.Families...)
	updated := instance.Node{
		Name:          previous.Name,
		ExplicitAddrs: previous.ExplicitAddrs,
		PreviousAddrs: slices.Clone(previous.PreviousAddrs),
	}

	var routers []netip.Addr
	for i, f := range families {
		preferred := addrPreference(cfg, previous, i)
		network, err := nodes.FindMachineNetwork(netns.NS{}, f.IPv6, preferred)
		if err != nil {
			return cfg, nil, err
		}

		addr := network.Addr.Addr()
		updated.PreviousAddrs = updateAddrHistory(updated.PreviousAddrs, addr, preferred, f.NodeCIDR.Bits())

		// Do not record a newly chosen virtual interface, such as a VPN, or later starts would keep preferring it.
		if network.IsVirtual && network.Interface != preferred.Interface {
			network.Interface = ""
		}

		families[i].NodeCIDR = network.Addr.Masked()
		updated.Addrs = append(updated.Addrs, addr)
		updated.Interfaces = append(updated.Interfaces, network.Interface)
		routers = append(routers, network.Routers...)
	}

	updated.PreviousAddrs = updated.PreviousAddrs[:min(len(updated.PreviousAddrs), maxPreviousAddrs)]
	cfg.Nodes = []instance.Node{updated}
	cfg.Families = families
	return cfg, routers, nil
}

// updateAddrHistory updates the list of the node's former addresses, newest first, given that the node now has addr.
// last holds the address and interface of the last start, and lastBits the prefix length of that address.
func updateAddrHistory(
	history []netip.Prefix, addr netip.Addr, last nodes.AddrPreference, lastBits int,
) []netip.Prefix {
	if i := slices.IndexFunc(history, func(p netip.Prefix) bool { return p.Addr() == addr }); i >= 0 {
		return slices.Delete(history, i, i+1) // the host is back at a former address
	}
	if addr != last.Addr && last.Interface != "" { // the host has a new address, so remember the old one
		return slices.Insert(history, 0, netip.PrefixFrom(last.Addr, lastBits))
	}
	return history
}

// maxPreviousAddrs is the maximum length of Node.PreviousAddrs.
const maxPreviousAddrs = 8

// addrPreference returns the address and interface that the node last used in the IP family cfg.Families[family].
func addrPreference(cfg instance.Config, node instance.Node, family int) nodes.AddrPreference {
	p := nodes.AddrPreference{PreviousAddrs: node.PreviousAddrs}
	for _, a := range node.Addrs {
		if a.Is6() == cfg.Families[family].IPv6 {
			p.Addr = a
			p.Pinned = slices.Contains(node.ExplicitAddrs, a)
		}
	}
	if family < len(node.Interfaces) {
		p.Interface = node.Interfaces[family]
	}
	for _, r := range cfg.LoadBalancerRanges {
		p.LoadBalancerAddrs = append(p.LoadBalancerAddrs, r.First)
	}
	return p
}

// ErrAddressChanged means that the host's address has changed, so the node must restart. Pods keep running.
var ErrAddressChanged = errors.New("this machine has another address")

// addrChangeTimeout is how long the node's address may be missing, for example while Wi-Fi reconnects, before the node
// switches to another address of the host.
const addrChangeTimeout = 10 * time.Second

// WatchAddresses watches the host's addresses until ctx is done, and reports on the status board while the node's
// address is missing. It returns ErrAddressChanged if the node must switch addresses, for example after a new DHCP
// lease.
func WatchAddresses(ctx context.Context, cfg instance.Config, board *status.Board, log *slog.Logger) error {
	changed := wake.New()
	failed := make(chan error, 1)
	var watching sync.WaitGroup
	defer watching.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	watching.Go(func() { failed <- nodes.WatchMachine(ctx, changed.Notify) })

	node := cfg.Nodes[0]
	var missingSince time.Time // zero while the node has its address
	// The timer starts only when the address goes missing.
	recheck := time.NewTimer(addrChangeTimeout)
	recheck.Stop()
	defer recheck.Stop()

	for {
		select {
		case err := <-failed:
			return err
		case <-changed:
		case <-recheck.C:
		}

		// Find the addresses that the node would get now, and compare them with those in use.
		current, _, err := ConfigureHostNode(cfg)
		unchanged := err == nil &&
			slices.Equal(current.Nodes[0].Addrs, node.Addrs) &&
			slices.Equal(current.Nodes[0].Interfaces, node.Interfaces)
		if unchanged {
			missingSince = time.Time{}
			board.SetFindings("machine")
			continue
		}

		if err == nil {
			err = fmt.Errorf("%w: %v instead of %v", ErrAddressChanged, current.Nodes[0].Addrs, node.Addrs)
		}

		// Wait addrChangeTimeout for the old address to return. After that, switch as soon as the host has another address.
		if missingSince.IsZero() {
			log.Warn("this machine has lost its address", "address", node.Addrs, "error", err)
			missingSince = time.Now()
			recheck.Reset(addrChangeTimeout)
		} else if errors.Is(err, ErrAddressChanged) && time.Since(missingSince) >= addrChangeTimeout {
			return err
		}

		board.SetFindings("machine", status.Observation{
			Subsystem: "network",
			Broken:    true,
			Text:      fmt.Sprintf("the node waits for its address %v: %v", node.Addrs, err),
		})
	}
}

// NewNeighborProber returns a prober for other machines on the networks of hostAddrs. The prober calls onChange with
// the addresses that those machines use.
func NewNeighborProber(
	hostAddrs []netip.Addr, onChange func(map[netip.Addr]string), log *slog.Logger,
) *neighbours.Prober {
	return neighbours.New(neighbours.Config{
		OnChange: onChange,
		Log:      log,
		Probe: func(ctx context.Context, addrs []netip.Addr) (map[netip.Addr]lan.MAC, error) {
			return probeMACAddrs(ctx, hostAddrs, addrs)
		},
	})
}

// probeMACAddrs asks the LAN which of addrs are in use, and returns the MAC address of each owner. Each probe is sent
// from the interface of the host address in the same IP family.
func probeMACAddrs(ctx context.Context, hostAddrs, addrs []netip.Addr) (map[netip.Addr]lan.MAC, error) {
	ownersByAddr := map[netip.Addr]lan.MAC{}
	for _, hostAddr := range hostAddrs {
		var family []netip.Addr
		for _, a := range addrs {
			if a.Is6() == hostAddr.Is6() {
				family = append(family, a)
			}
		}

		if len(family) == 0 {
			continue
		}

		link, err := lan.Open(netns.NS{}, hostAddr)
		if err != nil {
			return nil, err
		}

		owners, err := lan.ProbeOwners(ctx, link, family)
		if err != nil {
			return nil, err
		}
		maps.Copy(ownersByAddr, owners)
	}
	return ownersByAddr, nil
}

// maxProbedAddrs is the largest number of addresses that are probed at the start. In larger ranges, each address is
// probed when a Service is about to get it.
const maxProbedAddrs = 1024

// ProbeAddressConflicts finds and prints the addresses in --lb-range that other machines use, so that no Service gets
// them. It fails if all addresses are in use.
func ProbeAddressConflicts(
	ctx context.Context, n *neighbours.Prober, ranges []model.AddrRange, p *progress.Reporter,
) error {
	var addrs []netip.Addr
	for _, r := range ranges {
		for a := r.First; r.Contains(a) && len(addrs) <= maxProbedAddrs; a = a.Next() {
			addrs = append(addrs, a)
		}
	}

	if len(addrs) == 0 || len(addrs) > maxProbedAddrs {
		return nil
	}

	taken, err := n.Probe(ctx, addrs)
	if err != nil {
		return fmt.Errorf("probe the addresses of --lb-range: %w", err)
	}

	owners := n.AddrsInUse()
	for _, a := range taken {
		p.Printf("  %s belongs to %s; no Service gets it", a, owners[a])
	}

	if len(taken) == len(addrs) {
		return errors.New(
			"all addresses of --lb-range belong to other machines; choose a range that your router does not assign")
	}
	return nil
}
