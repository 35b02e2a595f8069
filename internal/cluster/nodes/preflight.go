//go:build linux

package nodes

import (
	"strings"

	"minato/internal/sys/nfnl"
)

// PreflightResult lists the firewalls that were found on the host.
type PreflightResult struct {
	OpenedFirewalls []string      // firewalls to which Up will add accept rules
	Notices         []Notice      // the firewalls that only the user can open
	Overlaps        []HostProblem // networks of the host that overlap an existing cluster's CIDRs
}

// Preflight checks that the ranges of cfg are free on the host, and finds the host's firewalls. It changes nothing.
func Preflight(cfg Config) (PreflightResult, error) {
	host, err := openHandleWithNFT(cfg.HostNetns)
	if err != nil {
		return PreflightResult{}, err
	}
	defer host.Close()

	if err := checkRanges(host, cfg); err != nil {
		return PreflightResult{}, err
	}

	var result PreflightResult
	if result.Overlaps, err = findOverlaps(host, cfg); err != nil {
		return PreflightResult{}, err
	}

	chains, err := host.nft.Chains(nfnl.IPv4, filterTable)
	if err != nil {
		return PreflightResult{}, err
	}

	for _, known := range []struct{ chain, name string }{{dockerChain, "Docker"}, {"ufw-before-forward", "ufw"},
		{forwardChain, "iptables"}} {
		if hasChain(chains, known.chain) {
			result.OpenedFirewalls = append(result.OpenedFirewalls, known.name)
		}
	}

	if result.Notices, err = hostTrafficNotices(host, cfg); err != nil {
		return PreflightResult{}, err
	}

	forwarding, err := firewall{host, cfg.Name, newBoundaries(cfg)}.foreignFirewallNotices()
	result.Notices = append(result.Notices, forwarding...)
	return result, err
}

// hostTrafficNotices warns about each firewall chain that would drop traffic between the host and the cluster. It skips
// the chains to which Up adds accept rules.
func hostTrafficNotices(s *nsHandle, cfg Config) (notices []Notice, err error) {
	h := &host{nsHandle: s, instance: cfg.Name, boundaries: newBoundaries(cfg)}
	err = h.forEachBlockingChain(func(b boundary, ch nfnl.Chain, f HostProblem) {
		if ch.Hook != nfnl.Forward && !isHarmlessTable(nfnl.Table{Family: ch.Family, Name: ch.Table}) {
			problem, _, _ := strings.Cut(f.Text, "; ")
			notices = append(notices, Notice{problem, b.fixCommands(ch, f.BlockedPaths)})
		}
	})
	return notices, err
}
