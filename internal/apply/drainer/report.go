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

// History has the last maxHistorySize connections, each for HistoryTTL.
const (
	maxHistorySize = 1000
	HistoryTTL     = 5 * time.Minute
)

// ClosedConnection is a connection that the Drainer has ended.
type ClosedConnection struct {
	model.Connection
	model.ScheduledClose
}

// recordClosed reports connections whose clients have noticed their end, in the metric, the log and the history.
func (d *Drainer) recordClosed(connections []model.Connection, endings map[model.Connection]model.ScheduledClose) {
	type cause struct {
		service model.ServiceName
		reason  model.CloseReason
	}

	var ended []ClosedConnection
	counts := map[cause]int{}
	for _, c := range connections {
		e := endings[c]
		e.At = time.Now()
		ended = append(ended, ClosedConnection{c, e})
		counts[cause{c.Service, e.Reason}]++
	}

	for c, n := range counts {
		d.closedTotal.WithLabelValues(string(c.reason)).Add(float64(n))
		d.cfg.Log.Info("ended connections to backends that are gone", "service", c.service.String(), "reason", c.reason,
			"connections", n)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	all := append(d.history, ended...)
	d.history = slices.Clone(all[max(0, len(all)-maxHistorySize):])
}

func (d *Drainer) logFailure(connections []model.Connection, failure error) {
	counts := map[model.ServiceName]int{}
	for _, c := range connections {
		counts[c.Service]++
	}
	for service, n := range counts {
		d.cfg.Log.Warn("cannot reset the clients of a backend that is gone; they notice only when they write",
			"service", service.String(), "connections", n, "error", failure)
	}
}

// History returns the connections that were ended lately, the oldest first.
func (d *Drainer) History() []ClosedConnection {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.history), func(e ClosedConnection) bool {
		return time.Since(e.At) > HistoryTTL
	})
}

// OldBackends counts the connections of a Service that stay with backends which get no new ones, or were ended lately.
func (d *Drainer) OldBackends(service model.ServiceName) (all []model.DrainingBackend, err error) {
	d.mu.Lock()
	s := d.timers.Snapshot().Service(service)
	node := d.timers.Snapshot().Node
	d.mu.Unlock()
	if s == nil {
		return nil, nil
	}

	used := s.ActiveBackends(node)
	old := map[netip.AddrPort]model.DrainingBackend{}
	for _, t := range d.cfg.Tables {
		err = errors.Join(err, t.List(map[model.ServiceName]*model.Service{s.Name: s}, node, func(c model.Connection) {
			if c.Protocol == model.TCP && used[c.BackendKey] == nil {
				e := d.ScheduledClose(c)
				old[c.Backend] = model.DrainingBackend{
					Addr:   c.Backend,
					Pod:    e.Pod,
					Open:   old[c.Backend].Open + 1,
					Reason: e.Reason,
					Left:   max(0, time.Until(e.At)),
				}
			}
		}))
	}

	all = slices.Collect(maps.Values(old))
	ended := map[model.DrainingBackend]int{}
	for _, e := range d.History() {
		if e.Service == s.Name {
			ended[model.DrainingBackend{Addr: e.Backend, Pod: e.Pod, Reason: e.Reason}]++
		}
	}

	for b, n := range ended {
		b.Ended = n
		all = append(all, b)
	}

	slices.SortFunc(all, func(a, b model.DrainingBackend) int {
		return cmp.Or(b.Open-a.Open, b.Ended-a.Ended, a.Addr.Compare(b.Addr))
	})
	return all, err
}

var drainingDesc = prometheus.NewDesc("minato_draining_backends",
	"Backends that get no new connections, and whose drain timeout is running.", nil, nil)

func newClosedCounter() *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "minato_connections_ended_total",
		Help: "Connections that minato has ended because their backend is gone.",
	}, []string{"reason"})
	c.WithLabelValues(string(model.CloseDrainTimeout)) // increase() needs the zero
	c.WithLabelValues(string(model.CloseDeadNode))
	return c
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
	n := d.timers.DrainingCount()
	d.mu.Unlock()
	out <- prometheus.MustNewConstMetric(drainingDesc, prometheus.GaugeValue, float64(n))
}
