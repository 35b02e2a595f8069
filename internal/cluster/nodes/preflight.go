//go:build linux

package nodes

import (
	"strings"

	"minato/internal/sys/nfnl"
)

// PreflightResult lists the firewalls that were found on the host.
type PreflightResult struct {
	OpenedFirewalls []string      // names of those that Up opens for the nodes by itself
	Notices         []Notice      // about those that only the user can open
	Overlaps        []HostProblem // about networks that the ranges of an established cluster hide
}

// Preflight checks that the ranges of cfg are free on the host, and finds the host's firewalls. It changes nothing.
func Preflight(cfg Config) (PreflightResult, error) {
	host, err := openWithTables(cfg.HostNetns)
	if err != nil {
		return PreflightResult{}, err
	}
	defer host.Close()

	if err := checkRanges(host, cfg); err != nil {
		return PreflightResult{}, err
	}

	var f PreflightResult
	if f.Overlaps, err = overlaps(host, cfg); err != nil {
		return PreflightResult{}, err
	}

	chains, err := host.nft.Chains(nfnl.IPv4, filterTable)
	if err != nil {
		return PreflightResult{}, err
	}

	for _, known := range []struct{ chain, name string }{{dockerChain, "Docker"}, {"ufw-before-forward", "ufw"},
		{forwardChain, "iptables"}} {
		if hasChain(chains, known.chain) {
			f.OpenedFirewalls = append(f.OpenedFirewalls, known.name)
		}
	}

	if f.Notices, err = closedToHost(host, cfg); err != nil {
		return PreflightResult{}, err
	}

	forwarding, err := firewall{host, cfg.Name, newBorders(cfg)}.notices()
	f.Notices = append(f.Notices, forwarding...)
	return f, err
}

// closedToHost returns a notice for each chain that would drop packets between the host and the cluster, and that Up
// does not open.
func closedToHost(s *space, cfg Config) (all []Notice, err error) {
	h := &host{space: s, instance: cfg.Name, borders: newBorders(cfg)}
	err = h.eachBlocking(func(b border, ch nfnl.Chain, f HostProblem) {
		if ch.Hook != nfnl.Forward && !isKnown(nfnl.Table{Family: ch.Family, Name: ch.Table}) {
			problem, _, _ := strings.Cut(f.Text, "; ")
			all = append(all, Notice{problem, b.cure(ch, f.BlockedPaths)})
		}
	})
	return all, err
}
