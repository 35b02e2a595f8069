//go:build linux

// Package firewall lets Service traffic through the filter table of iptables, as kube-proxy's iptables mode does.
// Docker and ufw set that table's policies to DROP. A table of our own cannot override this, because a packet must be
// accepted by every base chain.
//
// FORWARD is made to accept masqueraded connections to Services and all established connections, and INPUT to accept
// health check node ports. Each of the two jumps to one of our chains, in both iptables-nft and iptables-legacy. A
// built-in chain that cannot drop anything gets no jump, because CNI plugins count rules to detect which iptables
// variant the machine uses.
package firewall

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/xtables"
)

const filterTable = "filter"

// acceptChain describes one of our iptables chains, whose rules accept packets.
type acceptChain struct {
	builtInChain string // the built-in chain that jumps to this one
	name         string
	protocol     uint8           // IP protocol that all rules require; 0 means any
	matches      []xtables.Match // each match becomes one ACCEPT rule
}

// acceptChains returns the chains that a node with these health check node ports needs.
func acceptChains(healthCheckPorts []uint16) []acceptChain {
	input := acceptChain{builtInChain: "INPUT", name: "MINATO-NODEPORTS", protocol: unix.IPPROTO_TCP}
	for _, port := range healthCheckPorts {
		input.matches = append(input.matches, xtables.MatchTCPPort(port))
	}

	forward := acceptChain{
		builtInChain: "FORWARD",
		name:         "MINATO-FORWARD",
		matches: []xtables.Match{
			xtables.MatchMark(rules.MasqueradeMark),
			xtables.MatchState(xtables.StateEstablishedRelated),
		},
	}
	return []acceptChain{input, forward}
}

// jumpPosition returns where to insert the jump to our chain in a built-in chain. targets holds the jump target of each
// existing rule. Our jump comes right after those of NetworkPolicy engines, which must see a connection before we
// accept it.
func jumpPosition(targets []string) int {
	position := 0
	for i, target := range targets {
		for _, enginePrefix := range []string{"cali-", "KUBE-ROUTER-", "AZURE-NPM"} {
			if strings.HasPrefix(target, enginePrefix) {
				position = i + 1
			}
		}
	}
	return position
}

// Reconciler keeps our iptables chains in place on one node. It implements apply.Publisher.
type Reconciler struct {
	ns  netns.NS
	log *slog.Logger

	mu                sync.Mutex
	nft               nftFilter
	lastSnapshot      *model.Snapshot
	healthCheckPorts  map[model.ServiceName]uint16
	checkedGeneration uint32 // nf_tables generation at which the chains were last verified; 0 forces a check
	lastError         string // the last error that was logged, to avoid repeating it
}

// New returns a Reconciler that writes to nftables through commit. That function belongs to the code that programs
// Services, which would otherwise mistake these writes for changes by another process.
func New(ns netns.NS, commit func(*nfnl.Batch) error, log *slog.Logger) (*Reconciler, error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}

	return &Reconciler{
		ns:               ns,
		log:              log,
		nft:              nftFilter{Conn: conn, commit: commit},
		healthCheckPorts: map[model.ServiceName]uint16{},
	}, nil
}

// Close closes the netlink socket. The rules stay in place.
func (r *Reconciler) Close() error { return r.nft.Close() }

// Name returns the name of this component in status reports.
func (r *Reconciler) Name() string { return "firewall" }

// Withdraw does nothing, because Publish also closes the ports that were removed.
func (r *Reconciler) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish opens the health check node ports of next. It only logs a failure, because most machines do not need these
// rules, and Run tries again.
func (r *Reconciler) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	// The first call always writes the rules. Later calls do so only if a health check port has changed.
	changed := r.lastSnapshot == nil
	for _, change := range model.Diff(r.lastSnapshot, next).Services {
		var port uint16
		if change.New != nil && change.New.Proxied {
			port = change.New.HealthCheckNodePort
		}
		if r.healthCheckPorts[change.Name] != port {
			changed = true
		}

		if port == 0 {
			delete(r.healthCheckPorts, change.Name)
		} else {
			r.healthCheckPorts[change.Name] = port
		}
	}
	r.lastSnapshot = next

	if changed {
		r.checkedGeneration = 0 // forces a check, even if the ruleset is unchanged
		r.ensureRules()
	}
	return nil
}

const (
	// checkPauseFactor limits checks of iptables to about 1% of the time: a check of 50 ms is followed by a pause of 5 s.
	checkPauseFactor = 100
	// minCheckInterval and maxCheckInterval bound the pause between two checks. kube-proxy checks at the maximum interval.
	minCheckInterval = time.Second
	maxCheckInterval = 30 * time.Second
)

// Run restores missing rules until ctx is canceled, and then returns nil. It normally checks every second, because
// Docker and ufw may start later, and remove rules when they reload.
func (r *Reconciler) Run(ctx context.Context) error {
	pause := minCheckInterval
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}

		r.mu.Lock()
		start := time.Now()
		if r.lastSnapshot != nil {
			r.ensureRules()
		}
		elapsed := time.Since(start)
		r.mu.Unlock()

		pause = min(max(minCheckInterval, checkPauseFactor*elapsed), maxCheckInterval)
	}
}

// ensureRules adds any missing chains and rules to iptables-nft and iptables-legacy. It logs a failure, unless the
// previous call had the same one. r.mu must be held.
func (r *Reconciler) ensureRules() {
	ports := slices.Sorted(maps.Values(r.healthCheckPorts))
	chains := acceptChains(slices.Compact(ports))

	err := r.ensureNFTRules(chains)
	for _, ipv6 := range []bool{false, true} {
		legacyErr := xtables.Edit(r.ns, ipv6, filterTable, func(t *xtables.Table) bool {
			return ensureLegacyChains(t, chains)
		})
		// If another process holds the iptables lock, Run tries again soon.
		if !errors.Is(legacyErr, xtables.ErrBusy) {
			err = errors.Join(err, legacyErr)
		}
	}

	if err == nil {
		r.lastError = ""
		return
	}
	if err.Error() != r.lastError {
		r.lastError = err.Error()
		r.log.Warn("cannot add rules to iptables; if it drops packets, NodePorts and health checks may fail",
			"error", err)
	}
}

// ensureNFTRules adds any missing chains and rules to iptables-nft. It does nothing if the ruleset has not changed
// since the last successful call.
func (r *Reconciler) ensureNFTRules(chains []acceptChain) error {
	generation, err := r.nft.Generation()
	if err != nil || generation == r.checkedGeneration {
		return err
	}

	err4 := r.nft.ensureChains(nfnl.IPv4, chains)
	err6 := r.nft.ensureChains(nfnl.IPv6, chains)
	if err := errors.Join(err4, err6); err != nil {
		return err
	}

	r.checkedGeneration = generation
	return nil
}

// lockTimeout is how long Remove waits for other processes that hold the lock of iptables-legacy.
const lockTimeout = 10 * time.Second

// Remove deletes our chains, and the jumps to them, from a network namespace.
func Remove(ctx context.Context, ns netns.NS) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	nft := nftFilter{Conn: conn, commit: conn.Commit}
	err = errors.Join(nft.removeChains(nfnl.IPv4), nft.removeChains(nfnl.IPv6))

	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for _, ipv6 := range []bool{false, true} {
		legacyErr := xtables.Edit(ns, ipv6, filterTable, removeLegacyChains)
		for errors.Is(legacyErr, xtables.ErrBusy) && ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
			legacyErr = xtables.Edit(ns, ipv6, filterTable, removeLegacyChains)
		}
		err = errors.Join(err, legacyErr)
	}
	return err
}
