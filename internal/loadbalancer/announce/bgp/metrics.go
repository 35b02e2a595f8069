//go:build linux

package bgp

import "github.com/prometheus/client_golang/prometheus"

func newPeerDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc("minato_"+name, help, []string{"peer", "address"}, nil)
}

var (
	upDesc      = newPeerDesc("bgp_session_up", "1 if the BGP session with the peer is established.")
	routesDesc  = newPeerDesc("bgp_advertised_routes", "Routes that the peer has been sent in this session.")
	sinceDesc   = newPeerDesc("bgp_session_since_timestamp_seconds", "Since when the BGP session is up, or down.")
	bfdDesc     = newPeerDesc("bfd_session_up", "1 if BFD with the peer is up; only for peers with a BFD profile.")
	problemDesc = prometheus.NewDesc("minato_bgp_session_problem",
		"1 while the BGP session is down or does not work in full, with the reason.", []string{"peer", "address", "reason"},
		nil)
)

// Describe is part of prometheus.Collector.
func (*Speaker) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{upDesc, routesDesc, sinceDesc, bfdDesc, problemDesc} {
		out <- d
	}
}

// Collect is part of prometheus.Collector.
func (s *Speaker) Collect(out chan<- prometheus.Metric) {
	number := map[bool]float64{true: 1}
	for _, session := range s.Sessions() {
		gauge := func(d *prometheus.Desc, v float64, more ...string) {
			labels := append([]string{session.Peer, session.Address}, more...)
			out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
		}

		gauge(upDesc, number[session.Up])
		gauge(routesDesc, float64(session.Routes))
		if !session.Since.IsZero() {
			gauge(sinceDesc, float64(session.Since.Unix()))
		}
		if session.BFD != "" {
			gauge(bfdDesc, number[session.BFD == "up"])
		}
		if session.Reason != "" {
			gauge(problemDesc, 1, session.Reason)
		}
	}
}
