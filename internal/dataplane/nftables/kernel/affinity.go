//go:build linux

package kernel

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
)

// DefaultMaxAffinityClients is how many clients session affinity remembers in each IP family, unless Config says
// otherwise.
const DefaultMaxAffinityClients = 1 << 18

// clientsEvery is how often Run checks how many clients are remembered.
const clientsEvery = 5 * time.Second

// clients records how full the set of remembered clients of a table is. Packets add clients to this set, so the
// Applier's own transactions do not show how full it is.
type clients struct {
	mu      sync.Mutex
	problem string // empty: there is room
	warned  int    // 1: of little room, 2: of no room
	forgone uint64 // connections without room for their client
	checked bool   // forgone has been read at least once
}

// checkClients warns once when there is little room left for clients, and once when there is none. It asks k, because
// the Applier's own socket may be busy with Program.
func (a *Applier) checkClients(k Kernel) {
	log := a.cfg.Log.With("namespace", a.cfg.Netns.String())
	for _, t := range a.tables {
		warning, err := t.clients.check(live{t.Table, k})
		if err != nil {
			log.Warn("cannot count the clients that session affinity remembers", "error", err)
		} else if warning != "" {
			log.Warn(warning)
		}
	}
}

// check returns a warning, or nothing if the same warning was given before. Some kernels do not count elements; there,
// only the counter of a rule shows that a client found no room.
func (c *clients) check(l live) (warning string, err error) {
	n, counted, err := l.kernel.Count(l.ID, l.Name, rules.SetAffinity)
	if err != nil {
		return "", err
	}

	full := n >= l.MaxAffinityClients
	if !counted {
		listed, err := l.listRules()
		if err != nil {
			return "", err
		}
		forgone := rules.CountAffinityOverflows(listed)
		full = c.checked && forgone > c.forgone
		c.forgone = forgone
		c.checked = true
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	const advice = "shorten sessionAffinityConfig.clientIP.timeoutSeconds of Services with many clients"
	level := 0
	switch {
	case full:
		level = 2
		c.problem = fmt.Sprintf(
			"%s: session affinity has no room for more than %d clients of %s, and further ones get any endpoint",
			advice, l.MaxAffinityClients, l.ID.MetricLabel())
	case 10*n >= 9*l.MaxAffinityClients:
		level = 1
		c.problem = fmt.Sprintf("%s: session affinity remembers %d of at most %d clients of %s", advice, n,
			l.MaxAffinityClients, l.ID.MetricLabel())
	default:
		c.problem = ""
		c.warned = 0
	}

	if level <= c.warned {
		return "", nil
	}

	c.warned = level
	return c.problem, nil
}

// AffinityWarning returns a warning if session affinity has little or no room left for clients, and otherwise an empty
// string. It reports the last check of Run, which is at most a few seconds old.
func (a *Applier) AffinityWarning() string {
	var all []string
	for _, t := range a.tables {
		t.clients.mu.Lock()
		if p := t.clients.problem; p != "" {
			all = append(all, p)
		}
		t.clients.mu.Unlock()
	}
	return strings.Join(all, "; ")
}

var (
	clientsDesc = prometheus.NewDesc("minato_affinity_clients",
		"Clients remembered for session affinity, once for each Service port. Missing if the kernel does not count them.",
		[]string{byFamily}, nil)
	roomDesc = prometheus.NewDesc("minato_affinity_clients_limit",
		"Limit of remembered clients. Further clients get any endpoint.", []string{byFamily}, nil)
	forgoneDesc = prometheus.NewDesc("minato_affinity_forgone_total",
		"Connections of clients that could not be remembered, because there was no room.", []string{byFamily}, nil)
)

// collectClients reports how many clients are remembered. This takes only microseconds, because the kernel counts them.
func (l live) collectClients(out chan<- prometheus.Metric, listed []nfnl.Rule) {
	label := l.ID.MetricLabel()
	out <- prometheus.MustNewConstMetric(roomDesc, prometheus.GaugeValue, float64(l.MaxAffinityClients), label)
	out <- prometheus.MustNewConstMetric(forgoneDesc, prometheus.CounterValue,
		float64(rules.CountAffinityOverflows(listed)), label)
	switch n, ok, err := l.kernel.Count(l.ID, l.Name, rules.SetAffinity); {
	case err != nil:
		out <- prometheus.NewInvalidMetric(clientsDesc, err)
	case ok:
		out <- prometheus.MustNewConstMetric(clientsDesc, prometheus.GaugeValue, float64(n), label)
	}
}
