package status

import (
	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
)

// QuarantineCollector exports the number of quarantined objects in the snapshot that current returns.
func QuarantineCollector(current func() *model.Snapshot) prometheus.Collector {
	opts := prometheus.GaugeOpts{
		Name: "minato_objects_set_aside",
		Help: "API objects whose newest version is not in force, because it is too large or caused a panic.",
	}
	return prometheus.NewGaugeFunc(opts, func() float64 { return float64(len(current().Quarantined)) })
}
