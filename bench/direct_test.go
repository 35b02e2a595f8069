//go:build linux

package bench

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/directreturn"
	"minato/test/kit/livenesstest"
)

// BenchmarkDirectHop compares a connection that the announcing node passes on with one of plain Local, in turns. The
// CPU time is that of the client, the server and the kernel together. Run it with 1x.
func BenchmarkDirectHop(b *testing.B) {
	l := directreturn.NewLAN(b, 2)
	client := l.Clients[0]
	samples := map[string][]float64{}
	for round := range 18 {
		s, name := l.Service("bench", "r r", client.To), []string{"plain", "passed"}[round%2]
		s.DSR = name == "passed"
		l.Set(s, nil)
		conn := client.MustDial(b)
		for s.DSR && strings.HasPrefix(conn.Pod, l.Announcer(client.To.Addr()).Name) {
			conn = client.MustDial(b)
		}
		const requests = 10_000
		start, used := time.Now(), cpu()
		for range requests {
			if _, err := conn.Ask("/", 0); err != nil {
				b.Fatal(err)
			}
		}
		for unit, d := range map[string]time.Duration{"µs-" + name: time.Since(start), "CPU-µs-" + name: cpu() - used} {
			samples[unit] = append(samples[unit], float64(d.Microseconds())/requests)
		}
	}
	for unit, all := range samples {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], unit)
	}
}

// BenchmarkDirectChange adds or removes a pod of one Service, among Services that all have direct server return.
func BenchmarkDirectChange(b *testing.B) {
	for _, services := range []int{1, 1000} {
		b.Run(fmt.Sprint(services), func(b *testing.B) {
			l := directreturn.NewLAN(b, 3)
			l.Edit(func(e *model.Editor) {
				for i, at := 0, directreturn.Addrs[0]; i < services; i, at = i+1, netip.AddrPortFrom(at.Addr().Next(), 80) {
					e.SetService(l.Service(fmt.Sprint(i), "r r r", at))
				}
			})
			node, before, start := l.Nodes[0], kernelMemory(), time.Now()
			node.Apply(l.Snapshot)
			loaded, memory := time.Since(start), kernelMemory()-before
			for i := 0; b.Loop(); i++ {
				s := l.Service("0", []string{"r r rr", "r r r"}[i%2], directreturn.Addrs[0])
				l.Edit(func(e *model.Editor) { e.SetService(s) })
				node.Apply(l.Snapshot)
			}
			start = time.Now()
			node.Apply(livenesstest.WithPeers(l.Snapshot, l.Snapshot.Liveness.Peers[:2]))
			b.ReportMetric(time.Since(start).Seconds(), "s-node-gone")
			b.ReportMetric(loaded.Seconds(), "s-load")
			b.ReportMetric(float64(memory)/(1<<20), "MB-kernel")
		})
	}
}
