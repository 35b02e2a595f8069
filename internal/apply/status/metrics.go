package status

import "github.com/prometheus/client_golang/prometheus"

var (
	appliedDesc = prometheus.NewDesc("minato_applied_revision",
		"Newest revision of the Services that the component has reached in full.", []string{"component"}, nil)
	seenDesc = prometheus.NewDesc("minato_seen_revision",
		"Newest revision of the Services that the component has tried.", []string{"component"}, nil)
	failingDesc = prometheus.NewDesc("minato_failures_in_a_row",
		"Attempts since the component last reached a revision; 0: the last one did.", []string{"component"}, nil)
	sinceDesc = prometheus.NewDesc("minato_state_since_timestamp_seconds",
		"Since when the component is at its revision, or fails.", []string{"component"}, nil)
)

// Collector exports the entries of one node as metrics.
func (b *Board) Collector(node string) prometheus.Collector { return nodeCollector{b, node} }

type nodeCollector struct {
	board *Board
	node  string
}

func (nodeCollector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{appliedDesc, seenDesc, failingDesc, sinceDesc} {
		out <- d
	}
}

func (c nodeCollector) Collect(out chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, component string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, component)
	}

	for _, e := range c.board.Entries() {
		if e.Node != c.node {
			continue
		}
		gauge(appliedDesc, float64(e.Applied), e.Component)
		gauge(seenDesc, float64(e.Seen), e.Component)
		gauge(failingDesc, float64(e.Failures), e.Component)
		if !e.Since.IsZero() {
			gauge(sinceDesc, float64(e.Since.UnixNano())/1e9, e.Component)
		}
	}
}
