//go:build linux

package bgp

import "github.com/prometheus/client_golang/prometheus"

// newPeerDesc describes a metric that has the labels peer and address.
func newPeerDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc("minato_"+name, help, []string{"peer", "address"}, nil)
}

var (
	upDesc              = newPeerDesc("bgp_session_up", "1 if the BGP session with the peer is established.")
	routesDesc          = newPeerDesc("bgp_advertised_routes", "Routes that the peer has been sent in this session.")
	stateChangeTimeDesc = newPeerDesc("bgp_session_since_timestamp_seconds", "Since when the BGP session is up, or down.")
	bfdDesc             = newPeerDesc("bfd_session_up", "1 if BFD with the peer is up; only for peers with a BFD profile.")
	problemDesc         = prometheus.NewDesc("minato_bgp_session_problem",
		"1 while the BGP session is down or does not work in full, with the reason.",
		[]string{"peer", "address", "reason"}, nil)
)

// Describe implements prometheus.Collector.
func (*Speaker) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{upDesc, routesDesc, stateChangeTimeDesc, bfdDesc, problemDesc} {
		out <- desc
	}
}

// Collect implements prometheus.Collector. It reports the status of each session.
func (s *Speaker) Collect(out chan<- prometheus.Metric) {
	for _, session := range s.Sessions() {
		emitGauge := func(desc *prometheus.Desc, value float64, extraLabels ...string) {
			labels := append([]string{session.Peer, session.Address}, extraLabels...)
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
		}

		emitGauge(upDesc, boolToFloat(session.Up))
		emitGauge(routesDesc, float64(session.Routes))
		if !session.Since.IsZero() {
			emitGauge(stateChangeTimeDesc, float64(session.Since.Unix()))
		}
		if session.BFD != "" {
			emitGauge(bfdDesc, boolToFloat(session.BFD == "up"))
		}
		if session.Reason != "" {
			emitGauge(problemDesc, 1, session.Reason)
		}
	}
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
