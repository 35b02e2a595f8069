package status

import (
	"runtime"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/sys/version"
)

// BuildInfoCollector exports the version of the binary as metric labels, so that a query can count the nodes that an
// upgrade has reached.
func BuildInfoCollector() prometheus.Collector {
	opts := prometheus.GaugeOpts{
		Name:        "minato_build_info",
		Help:        "Always 1. The labels are the versions of minato and of Go.",
		ConstLabels: prometheus.Labels{"version": version.Release, "goversion": runtime.Version()},
	}
	return prometheus.NewGaugeFunc(opts, func() float64 { return 1 })
}
