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

// DefaultMaxAffinityClients is the default number of clients that session affinity remembers for each IP family.
const DefaultMaxAffinityClients = 1 << 18

// affinityCheckInterval is how often Run checks how full the session affinity maps are.
const affinityCheckInterval = 5 * time.Second

// affinityUsageLevel says how full a session affinity map is.
type affinityUsageLevel int

const (
	usageNormal     affinityUsageLevel = iota
	usageAlmostFull                    // at least 90%
	usageFull
)

// affinityUsage tracks how full a table's session affinity map is. The map has to be polled, because packets add its
// entries, not the Applier's transactions.
type affinityUsage struct {
	mu          sync.Mutex
	warning     string             // empty while the map has room
	warnedLevel affinityUsageLevel // highest level that was logged since the map last had room

	lastOverflowCount   uint64 // connections so far that found the affinity map full
	hasOverflowBaseline bool   // lastOverflowCount has been read at least once
}

// checkAffinityUsage logs one warning when a session affinity map is almost full, and one when it is full. It reads
// through conn, because the Applier's own socket may be busy with Program.
func (a *Applier) checkAffinityUsage(conn Kernel) {
	log := a.cfg.Log.With("namespace", a.cfg.Netns.String())
	for _, t := range a.tables {
		warning, err := t.affinityUsage.checkCapacity(tableReader{Table: t.Table, kernel: conn})
		if err != nil {
			log.Warn("cannot count the clients that session affinity remembers", "error", err)
		} else if warning != "" {
			log.Warn(warning)
		}
	}
}

// checkCapacity reads how full the session affinity map is, and stores the current warning in u. It returns that
// warning only if the map has reached a higher level than before, so that each level is logged once.
func (u *affinityUsage) checkCapacity(r tableReader) (warning string, err error) {
	clients, counted, err := r.kernel.Count(r.ID, r.Name, rules.SessionAffinityMap)
	if err != nil {
		return "", err
	}

	isFull := clients >= r.MaxAffinityClients
	// Some kernels do not report the number of elements. Then assume that the map is full if the overflow counter has
	// grown since the last check.
	if !counted {
		listed, err := r.listRules()
		if err != nil {
			return "", err
		}
		overflows := rules.CountAffinityOverflows(listed)
		isFull = u.hasOverflowBaseline && overflows > u.lastOverflowCount
		u.lastOverflowCount = overflows
		u.hasOverflowBaseline = true
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	const advice = "shorten sessionAffinityConfig.clientIP.timeoutSeconds of Services with many clients"
	level := usageNormal
	switch {
	case isFull:
		level = usageFull
		u.warning = fmt.Sprintf(
			"%s: session affinity has no room for more than %d clients of %s, and further ones get any endpoint",
			advice, r.MaxAffinityClients, r.ID.MetricLabel())
	case 10*clients >= 9*r.MaxAffinityClients:
		level = usageAlmostFull
		u.warning = fmt.Sprintf("%s: session affinity remembers %d of at most %d clients of %s",
			advice, clients, r.MaxAffinityClients, r.ID.MetricLabel())
	default:
		u.warning = ""
		u.warnedLevel = usageNormal
	}

	if level <= u.warnedLevel {
		return "", nil
	}
	u.warnedLevel = level
	return u.warning, nil
}

// AffinityWarning returns a warning if a session affinity map is full or almost full, and otherwise an empty string. It
// reports the result of Run's last check, which is at most a few seconds old.
func (a *Applier) AffinityWarning() string {
	var warnings []string
	for _, t := range a.tables {
		t.affinityUsage.mu.Lock()
		if t.affinityUsage.warning != "" {
			warnings = append(warnings, t.affinityUsage.warning)
		}
		t.affinityUsage.mu.Unlock()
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

// collectAffinityMetrics reports the size, the limit and the overflows of the session affinity map. listed holds the
// table's rules. This takes only microseconds, because the kernel keeps count of the elements.
func (r tableReader) collectAffinityMetrics(out chan<- prometheus.Metric, listed []nfnl.Rule) {
	family := r.ID.MetricLabel()
	out <- prometheus.MustNewConstMetric(affinityLimitDesc, prometheus.GaugeValue, float64(r.MaxAffinityClients), family)

	overflows := rules.CountAffinityOverflows(listed)
	out <- prometheus.MustNewConstMetric(affinityOverflowsDesc, prometheus.CounterValue, float64(overflows), family)

	clients, counted, err := r.kernel.Count(r.ID, r.Name, rules.SessionAffinityMap)
	switch {
	case err != nil:
		out <- prometheus.NewInvalidMetric(affinityClientsDesc, err)
	case counted:
		out <- prometheus.MustNewConstMetric(affinityClientsDesc, prometheus.GaugeValue, float64(clients), family)
	}
}
