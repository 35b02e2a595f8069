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

// opening is a chain of ours that accepts packets, and the chain of iptables that jumps to it.
type opening struct {
	from, chain string
	protocol    uint8           // of all its rules; 0: any
	accepts     []xtables.Match // one for each rule
}

// openings returns what a node with these health check node ports accepts.
func openings(ports []uint16) []opening {
	input := opening{from: "INPUT", chain: "MINATO-NODEPORTS", protocol: unix.IPPROTO_TCP}
	for _, p := range ports {
		input.accepts = append(input.accepts, xtables.MatchTCPPort(p))
	}
	return []opening{input, {
		from:  "FORWARD",
		chain: "MINATO-FORWARD",
		accepts: []xtables.Match{xtables.MatchMark(rules.MasqueradeMark),
			xtables.MatchState(xtables.StateEstablishedRelated)},
	}}
}

// position returns how many rules of a chain stay before our jump, given the chains to which they lead. It comes first,
// but after the engines of NetworkPolicies, which must see a connection before it is accepted.
func position(jumps []string) (n int) {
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

	mu      sync.Mutex
	nft     nft
	seen    *model.Snapshot
	ports   map[model.ServiceName]uint16
	checked uint32 // the generation of nf_tables at which the openings were there; 0: none
	problem string // the last one that was logged
}

// New returns a Keeper. commit changes nf_tables; the data path provides it, so that it does not take the change for
// that of another program.
func New(ns netns.NS, commit func(*nfnl.Batch) error, log *slog.Logger) (*Reconciler, error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	return &Reconciler{ns: ns, log: log, nft: nft{conn, commit}, ports: map[model.ServiceName]uint16{}}, nil
}

// Close leaves the openings in place.
func (k *Reconciler) Close() error { return k.nft.Close() }

// Name names the component in the status.
func (k *Reconciler) Name() string { return "firewall" }

// Withdraw does nothing: Publish closes the ports that are gone.
func (k *Reconciler) Withdraw(context.Context, *model.Snapshot) error { return nil }

// Publish opens the health check node ports of next. A failure is logged and Run tries again, because most machines do
// not need the openings.
func (k *Reconciler) Publish(_ context.Context, next *model.Snapshot, _ func(model.ServiceName) bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	changed := k.seen == nil
	for _, c := range model.Diff(k.seen, next).Services {
		var port uint16
		if c.New != nil && c.New.Proxied {
			port = c.New.HealthCheckNodePort
		}
		changed = changed || k.ports[c.Name] != port
		delete(k.ports, c.Name)
		if port != 0 {
			k.ports[c.Name] = port
		}
	}

	k.seen = next
	if changed {
		k.checked = 0
		k.repair()
	}
	return nil
}

// Run looks at iptables every second, but for at most a hundredth of the time, because Docker and ufw may start later
// and remove rules when they reload. It returns nil when ctx ends.
func (k *Reconciler) Run(ctx context.Context) error {
	for pause := time.Second; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		k.mu.Lock()
		start := time.Now()
		if k.seen != nil {
			k.repair()
		}
		pause = min(max(time.Second, 100*time.Since(start)), longestPause)
		k.mu.Unlock()
	}
}

// longestPause is how often kube-proxy looks.
const longestPause = 30 * time.Second

// repair adds what is missing. The mutex is held.
func (k *Reconciler) repair() {
	all := openings(slices.Compact(slices.Sorted(maps.Values(k.ports))))
	generation, err := k.nft.Generation()
	if err == nil && generation != k.checked {
		if err = errors.Join(k.nft.open(nfnl.IPv4, all), k.nft.open(nfnl.IPv6, all)); err == nil {
			k.checked = generation
		}
	}

	for _, ipv6 := range []bool{false, true} {
		failed := xtables.Edit(k.ns, ipv6, filterTable, func(t *xtables.Table) bool { return openLegacy(t, all) })
		if !errors.Is(failed, xtables.ErrBusy) {
			err = errors.Join(err, failed)
		}
	}

	if err == nil {
		k.problem = ""
	} else if err.Error() != k.problem {
		k.problem = err.Error()
		k.log.Warn("cannot add rules to iptables; if it drops packets, NodePorts and health checks may fail",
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

	n := nft{conn, conn.Commit}
	err = errors.Join(n.remove(nfnl.IPv4), n.remove(nfnl.IPv6))
	ctx, cancel := context.WithTimeout(ctx, lockTime)
	defer cancel()

	for _, ipv6 := range []bool{false, true} {
		failed := xtables.Edit(ns, ipv6, filterTable, removeLegacy)
		for errors.Is(failed, xtables.ErrBusy) && ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
			failed = xtables.Edit(ns, ipv6, filterTable, removeLegacy)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// lockTime is how long Remove waits for other programs that change iptables-legacy.
const lockTime = 10 * time.Second
