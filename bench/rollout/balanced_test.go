//go:build linux

package rollout

import (
	"context"
	"testing"

	"minato/test/kit/balancing"
)

// BenchmarkBalancedRollout rolls a DaemonSet over b.N times for each kind of connection to a load balancer address.
// With policy Local the address has to move before a pod stops.
func BenchmarkBalancedRollout(b *testing.B) {
	w := balancing.Start(b)
	w.Deploy(b, "rolled")
	w.Deploy(b, "still")
	for _, k := range balancing.Kinds() {
		b.Run(k.String(), func(b *testing.B) {
			ctx, stop := context.WithCancel(b.Context())
			defer stop()
			under, control := w.Load(ctx, b, "rolled", k, *rate), w.Load(ctx, b, "still", k, *rate)
			for range b.N {
				w.Restart(b, "rolled")
			}
			stop()
			report(b, "rolled", under)
			report(b, "still", control)
			b.ReportMetric(0, "ns/op")
		})
	}
}
