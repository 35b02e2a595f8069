//go:build linux

// Package firewall lets the traffic of Services through the filter table of iptables, as kube-proxy's iptables mode
// does. Docker and ufw set its policies to DROP, and a table of our own cannot overrule that, because every base chain
// has to accept a packet.
//
// FORWARD accepts masqueraded connections to Services and all established ones, and INPUT accepts health check node
// ports. Each of them jumps to a chain of ours for that, in iptables-nft and in iptables-legacy. A chain that cannot
// drop anything gets no jump, because network plugins count rules to find out which iptables the machine uses.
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

// acceptChain is a chain of ours that accepts packets, and the chain of iptables that jumps to it.
type acceptChain struct {
	parent, name string
	protocol     uint8           // of all its rules; 0: any
	matches      []xtables.Match // one for each rule
}

// acceptChains returns what a node with these health check node ports accepts.
func acceptChains(ports []uint16) []acceptChain {
	input := acceptChain{parent: "INPUT", name: "MINATO-NODEPORTS", protocol: unix.IPPROTO_TCP}
	for _, p := range ports {
		input.matches = append(input.matches, xtables.MatchTCPPort(p))
	}
	return []acceptChain{input, {
		parent: "FORWARD",
		name:   "MINATO-FORWARD",
		matches: []xtables.Match{xtables.MatchMark(rules.MasqueradeMark),
			xtables.MatchState(xtables.StateEstablishedRelated)},
	}}
}

// jumpPosition returns how many rules of a chain stay before our jump, given the chains to which they lead. It comes first,
// but after the engines of NetworkPolicies, which must see a connection before it is accepted.
func jumpPosition(jumps []string) (n int) {
	for i, chain := range jumps {
		for _, engine := range []string{"cali-", "KUBE-ROUTER-", "AZURE-NPM"} {
			if strings.HasPrefix(chain, engine) {
				n = i + 1
			}
		}
	}
	return n
}

// Reconciler keeps the openings of one node in place. It is an apply.Publisher.
type Reconciler struct {
	ns  netns.NS
	log *slog.Logger

	mu                sync.Mutex
	nft               nftFilter
	lastSnapshot      *model.Snapshot
	healthCheckPorts  map[model.ServiceName]uint16
	checkedGeneration uint32 // the generation of nf_tables at which the openings were there; 0: none
	lastError         string // the last one that was logged
}

// New returns a Keeper. commit changes nf_tables; the data path provides it, so that it does not take the change for
// that of another program.
func New(ns netns.NS, commit func(*nfnl.Batch) error, log *slog.Logger) (*Reconciler, error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	return &Reconciler{ns: ns, log: log, nft: nftFilter{conn, commit}, healthCheckPorts: map[model.ServiceName]uint16{}}, nil
}

// Close leaves the openings in place.
func (r *Reconciler) Close() error { return r.nft.Close() }

// Name names the component in the status.
func (r *Reconciler) Name() string { return "firewall" }

// Withdraw does nothing: Publish closes the ports that are gone.
func (r *Reconciler) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish opens the health check node ports of next. A failure is logged and Run tries again, because most machines do
// not need the openings.
func (r *Reconciler) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	changed := r.lastSnapshot == nil
	for _, c := range model.Diff(r.lastSnapshot, next).Services {
		var port uint16
		if c.New != nil && c.New.Proxied {
			port = c.New.HealthCheckNodePort
		}
		changed = changed || r.healthCheckPorts[c.Name] != port
		delete(r.healthCheckPorts, c.Name)
		if port != 0 {
			r.healthCheckPorts[c.Name] = port
		}
	}

	r.lastSnapshot = next
	if changed {
		r.checkedGeneration = 0
		r.ensureRules()
	}
	return nil
}

// Run looks at iptables every second, but for at most a hundredth of the time, because Docker and ufw may start later
// and remove rules when they reload. It returns nil when ctx ends.
func (r *Reconciler) Run(ctx context.Context) error {
	for pause := time.Second; ; {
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
		pause = min(max(time.Second, 100*time.Since(start)), maxCheckInterval)
		r.mu.Unlock()
	}
}

// maxCheckInterval is how often kube-proxy looks.
const maxCheckInterval = 30 * time.Second

// ensureRules adds what is missing. The mutex is held.
func (r *Reconciler) ensureRules() {
	all := acceptChains(slices.Compact(slices.Sorted(maps.Values(r.healthCheckPorts))))
	generation, err := r.nft.Generation()
	if err == nil && generation != r.checkedGeneration {
		if err = errors.Join(r.nft.ensureChains(nfnl.IPv4, all), r.nft.ensureChains(nfnl.IPv6, all)); err == nil {
			r.checkedGeneration = generation
		}
	}

	for _, ipv6 := range []bool{false, true} {
		failed := xtables.Edit(r.ns, ipv6, filterTable, func(t *xtables.Table) bool { return ensureLegacyChains(t, all) })
		if !errors.Is(failed, xtables.ErrBusy) {
			err = errors.Join(err, failed)
		}
	}

	if err == nil {
		r.lastError = ""
	} else if err.Error() != r.lastError {
		r.lastError = err.Error()
		r.log.Warn("cannot add rules to iptables; if it drops packets, NodePorts and health checks may fail",
			"error", err)
	}
}

// Remove deletes the openings from a namespace.
func Remove(ctx context.Context, ns netns.NS) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	n := nftFilter{conn, conn.Commit}
	err = errors.Join(n.removeChains(nfnl.IPv4), n.removeChains(nfnl.IPv6))
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()

	for _, ipv6 := range []bool{false, true} {
		failed := xtables.Edit(ns, ipv6, filterTable, removeLegacyChains)
		for errors.Is(failed, xtables.ErrBusy) && ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
			failed = xtables.Edit(ns, ipv6, filterTable, removeLegacyChains)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// lockTimeout is how long Remove waits for other programs that change iptables-legacy.
const lockTimeout = 10 * time.Second
