//go:build linux

package container_test

import (
	"path/filepath"
	"testing"
	"time"

	"minato/test/kit/netnstest"
)

// BenchmarkFirstStart starts a new cluster of three nodes in a container, and then the same program natively.
func BenchmarkFirstStart(b *testing.B) {
	var inside, native time.Duration
	for b.Loop() {
		e := newEngine(b)
		c := e.create(b)
		inside += c.up(b)
		c.kill(b)

		dir, name := b.TempDir(), netnstest.UniqueName("native")
		minato := func(args ...string) {
			netnstest.Run(b, e.host, append([]string{filepath.Join(c.dir, "root/usr/bin/minato"),
				"--name", name, "--state-dir", filepath.Join(dir, "state")}, args...)...)
		}
		began := time.Now()
		minato("up", "--detach", "--kubeconfig", filepath.Join(dir, "kubeconfig"))
		native += time.Since(began)
		minato("delete")
	}
	b.ReportMetric(inside.Seconds()/float64(b.N), "s/container")
	b.ReportMetric(native.Seconds()/float64(b.N), "s/native")
	b.ReportMetric(float64(inside)/float64(native), "ratio")
}
