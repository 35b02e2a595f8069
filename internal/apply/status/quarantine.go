package status

import (
	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
)

// QuarantineCollector exports the number of objects that are set aside in the newest snapshot.
func QuarantineCollector(current func() *model.Snapshot) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "minato_objects_set_aside",
		Help: "API objects whose newest version is not in force, because it is too large or caused a panic.",
	},
		func() float64 { return float64(len(current().Quarantined)) })
}
