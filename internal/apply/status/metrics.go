package status

import "github.com/prometheus/client_golang/prometheus"

var (
	appliedRevisionDesc = prometheus.NewDesc("minato_applied_revision",
		"Newest revision of the Services that the component has reached in full.", []string{"component"}, nil)
	seenRevisionDesc = prometheus.NewDesc("minato_seen_revision",
		"Newest revision of the Services that the component has tried.", []string{"component"}, nil)
	failureCountDesc = prometheus.NewDesc("minato_failures_in_a_row",
		"Attempts since the component last reached a revision; 0: the last one did.", []string{"component"}, nil)
	stateSinceDesc = prometheus.NewDesc("minato_state_since_timestamp_seconds",
		"Since when the component is at its revision, or fails.", []string{"component"}, nil)
)

// Collector returns a Prometheus collector that exports the entries of one node.
func (b *Board) Collector(node string) prometheus.Collector {
	return nodeCollector{board: b, node: node}
}

// nodeCollector implements prometheus.Collector for the Board entries of one node.
type nodeCollector struct {
	board *Board
	node  string
}

func (nodeCollector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{appliedRevisionDesc, seenRevisionDesc, failureCountDesc, stateSinceDesc} {
		out <- d
	}
}

func (c nodeCollector) Collect(out chan<- prometheus.Metric) {
	sendGauge := func(desc *prometheus.Desc, value float64, component string) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, component)
	}

	for _, entry := range c.board.Entries() {
		if entry.Node != c.node {
			continue
		}
		sendGauge(appliedRevisionDesc, float64(entry.AppliedRevision), entry.Component)
		sendGauge(seenRevisionDesc, float64(entry.AttemptedRevision), entry.Component)
		sendGauge(failureCountDesc, float64(entry.Failures), entry.Component)
		if !entry.Since.IsZero() {
			sendGauge(stateSinceDesc, float64(entry.Since.UnixNano())/1e9, entry.Component)
		}
	}
}
