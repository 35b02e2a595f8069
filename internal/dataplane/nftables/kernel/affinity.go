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

// affinityCheckInterval is how often Run checks how many clients are remembered.
const affinityCheckInterval = 5 * time.Second

// affinityUsage records how full the set of remembered clients of a table is. Packets add clients to this set, so the
// Applier's own transactions do not show how full it is.
type affinityUsage struct {
	mu                  sync.Mutex
	warning             string // empty: there is room
	warnedLevel         int    // 1: of little room, 2: of no room
	overflows           uint64 // connections without room for their client
	hasOverflowBaseline bool   // forgone has been read at least once
}

// checkAffinityUsage warns once when there is little room left for clients, and once when there is none. It asks k, because
// the Applier's own socket may be busy with Program.
func (a *Applier) checkAffinityUsage(conn Kernel) {
	log := a.cfg.Log.With("namespace", a.cfg.Netns.String())
	for _, t := range a.tables {
		warning, err := t.affinity.checkCapacity(tableReader{t.Table, conn})
		if err != nil {
			log.Warn("cannot count the clients that session affinity remembers", "error", err)
		} else if warning != "" {
			log.Warn(warning)
		}
	}
}

// checkCapacity returns a warning, or nothing if the same warning was given before. Some kernels do not count elements; there,
// only the counter of a rule shows that a client found no room.
func (c *affinityUsage) checkCapacity(l tableReader) (warning string, err error) {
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
		full = c.hasOverflowBaseline && forgone > c.overflows
		c.overflows = forgone
		c.hasOverflowBaseline = true
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	const advice = "shorten sessionAffinityConfig.clientIP.timeoutSeconds of Services with many clients"
	level := 0
	switch {
	case full:
		level = 2
		c.warning = fmt.Sprintf(
			"%s: session affinity has no room for more than %d clients of %s, and further ones get any endpoint",
			advice, l.MaxAffinityClients, l.ID.MetricLabel())
	case 10*n >= 9*l.MaxAffinityClients:
		level = 1
		c.warning = fmt.Sprintf("%s: session affinity remembers %d of at most %d clients of %s", advice, n,
			l.MaxAffinityClients, l.ID.MetricLabel())
	default:
		c.warning = ""
		c.warnedLevel = 0
	}

	if level <= c.warnedLevel {
		return "", nil
	}

	c.warnedLevel = level
	return c.warning, nil
}

// AffinityWarning returns a warning if session affinity has little or no room left for clients, and otherwise an empty
// string. It reports the last check of Run, which is at most a few seconds old.
func (a *Applier) AffinityWarning() string {
	var warnings []string
	for _, t := range a.tables {
		t.affinity.mu.Lock()
		if p := t.affinity.warning; p != "" {
			warnings = append(warnings, p)
		}
		t.affinity.mu.Unlock()
	}
	return strings.Join(warnings, "; ")
}

var (
	affinityClientsDesc = prometheus.NewDesc("minato_affinity_clients",
		"Clients remembered for session affinity, once for each Service port. Missing if the kernel does not count them.",
		[]string{familyLabel}, nil)
	affinityLimitDesc = prometheus.NewDesc("minato_affinity_clients_limit",
		"Limit of remembered clients. Further clients get any endpoint.", []string{familyLabel}, nil)
	affinityOverflowsDesc = prometheus.NewDesc("minato_affinity_forgone_total",
		"Connections of clients that could not be remembered, because there was no room.", []string{familyLabel}, nil)
)

// collectAffinityMetrics reports how many clients are remembered. This takes only microseconds, because the kernel counts them.
func (r tableReader) collectAffinityMetrics(out chan<- prometheus.Metric, listed []nfnl.Rule) {
	label := r.ID.MetricLabel()
	out <- prometheus.MustNewConstMetric(affinityLimitDesc, prometheus.GaugeValue, float64(r.MaxAffinityClients), label)
	out <- prometheus.MustNewConstMetric(affinityOverflowsDesc, prometheus.CounterValue,
		float64(rules.CountAffinityOverflows(listed)), label)
	switch n, ok, err := r.kernel.Count(r.ID, r.Name, rules.SetAffinity); {
	case err != nil:
		out <- prometheus.NewInvalidMetric(affinityClientsDesc, err)
	case ok:
		out <- prometheus.MustNewConstMetric(affinityClientsDesc, prometheus.GaugeValue, float64(n), label)
	}
}
