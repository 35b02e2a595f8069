package drainer

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
)

// The history keeps the last maxHistorySize closed connections, each for HistoryTTL.
const (
	maxHistorySize = 1000
	HistoryTTL     = 5 * time.Minute
)

// ClosedConnection is a connection that the Drainer has closed, with the time and the reason.
type ClosedConnection struct {
	model.Connection
	model.ScheduledClose
}

// recordClosed adds successfully closed connections to the metric, the log and the history.
func (d *Drainer) recordClosed(conns []model.Connection, schedule map[model.Connection]model.ScheduledClose) {
	type groupKey struct {
		service model.ServiceName
		reason  model.CloseReason
	}

	var closed []ClosedConnection
	counts := map[groupKey]int{}
	for _, conn := range conns {
		entry := ClosedConnection{Connection: conn, ScheduledClose: schedule[conn]}
		entry.At = time.Now() // replace the scheduled time with the actual one
		closed = append(closed, entry)
		counts[groupKey{service: conn.Service, reason: entry.Reason}]++
	}

	for group, count := range counts {
		d.closedTotal.WithLabelValues(string(group.reason)).Add(float64(count))
		d.cfg.Log.Info("ended connections whose backend or route is gone",
			"service", group.service.String(), "reason", group.reason, "connections", count)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	// Keep only the newest entries. The clone lets the memory of the older ones be freed.
	history := append(d.history, closed...)
	excess := max(0, len(history)-maxHistorySize)
	d.history = slices.Clone(history[excess:])
}

// logFailure logs one warning per Service for connections whose clients could not be reset.
func (d *Drainer) logFailure(conns []model.Connection, failure error) {
	counts := map[model.ServiceName]int{}
	for _, conn := range conns {
		counts[conn.Service]++
	}

	for service, count := range counts {
		d.cfg.Log.Warn("cannot reset the clients of a backend that is gone; they notice only when they write",
			"service", service.String(), "connections", count, "error", failure)
	}
}

// History returns the connections that were closed within HistoryTTL, oldest first.
func (d *Drainer) History() []ClosedConnection {
	d.mu.Lock()
	defer d.mu.Unlock()
	isExpired := func(c ClosedConnection) bool { return time.Since(c.At) > HistoryTTL }
	return slices.DeleteFunc(slices.Clone(d.history), isExpired)
}

// DrainingBackends counts a Service's connections to backends that no longer get new ones. It includes both open and
// recently closed connections, and puts the backends with the most open connections first.
func (d *Drainer) DrainingBackends(service model.ServiceName) ([]model.DrainingBackend, error) {
	d.mu.Lock()
	svc := d.timers.Snapshot().Service(service)
	node := d.timers.Snapshot().Node
	d.mu.Unlock()
	if svc == nil {
		return nil, nil
	}

	backends, err := d.countOpenConns(svc, node)
	backends = append(backends, d.countClosedConns(svc.Name)...)

	slices.SortFunc(backends, func(a, b model.DrainingBackend) int {
		return cmp.Or(b.Open-a.Open, b.Closed-a.Closed, a.Addr.Compare(b.Addr))
	})
	return backends, err
}

// countOpenConns counts the open TCP connections to each inactive backend of a Service. If a table cannot be listed, it
// returns the partial counts along with the error.
func (d *Drainer) countOpenConns(svc *model.Service, node *model.Node) ([]model.DrainingBackend, error) {
	active := svc.ActiveBackends(node)
	byAddr := map[netip.AddrPort]model.DrainingBackend{}
	countConn := func(conn model.Connection) {
		if conn.Protocol != model.TCP || active[conn.BackendKey] != nil {
			return
		}
		scheduled := d.ScheduledClose(conn)
		byAddr[conn.Backend] = model.DrainingBackend{
			Addr:     conn.Backend,
			Pod:      scheduled.Pod,
			Open:     byAddr[conn.Backend].Open + 1,
			Reason:   scheduled.Reason,
			TimeLeft: max(0, time.Until(scheduled.At)),
		}
	}

	var errs error
	for _, table := range d.cfg.Tables {
		err := table.List(map[model.ServiceName]*model.Service{svc.Name: svc}, node, countConn)
		errs = errors.Join(errs, err)
	}
	return slices.Collect(maps.Values(byAddr)), errs
}

// countClosedConns counts a Service's connections in the history, by backend and reason.
func (d *Drainer) countClosedConns(service model.ServiceName) []model.DrainingBackend {
	counts := map[model.DrainingBackend]int{}
	for _, closed := range d.History() {
		if closed.Service == service {
			counts[model.DrainingBackend{Addr: closed.Backend, Pod: closed.Pod, Reason: closed.Reason}]++
		}
	}

	var backends []model.DrainingBackend
	for backend, count := range counts {
		backend.Closed = count
		backends = append(backends, backend)
	}
	return backends
}

var drainingDesc = prometheus.NewDesc("minato_draining_backends",
	"Backends that get no new connections, and whose drain timeout is running.", nil, nil)

func newClosedCounter() *prometheus.CounterVec {
	counter := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "minato_connections_ended_total",
		Help: "Connections that minato has ended because their backend or route is gone.",
	}, []string{"reason"})

	// Export all series from the start, because increase() needs an initial zero.
	counter.WithLabelValues(string(model.CloseDrainTimeout))
	counter.WithLabelValues(string(model.CloseDeadNode))
	counter.WithLabelValues(string(model.CloseRouteRemoved))
	return counter
}

// Describe implements prometheus.Collector.
func (d *Drainer) Describe(out chan<- *prometheus.Desc) {
	d.closedTotal.Describe(out)
	out <- drainingDesc
}

// Collect implements prometheus.Collector.
func (d *Drainer) Collect(out chan<- prometheus.Metric) {
	d.closedTotal.Collect(out)

	d.mu.Lock()
	draining := d.timers.DrainingCount()
	d.mu.Unlock()
	out <- prometheus.MustNewConstMetric(drainingDesc, prometheus.GaugeValue, float64(draining))
}
