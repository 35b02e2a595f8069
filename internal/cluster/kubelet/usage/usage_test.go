//go:build linux

package usage

import (
	"io/fs"
	"testing"
	"time"

	"minato/internal/cluster/kubelet/cgroup"
)

// cgroups is a fake kernel: the CPU time of each cgroup, by path.
type cgroups map[string]time.Duration

func (c cgroups) read(path string) (cgroup.Usage, error) {
	cpu, ok := c[path]
	if !ok {
		return cgroup.Usage{}, fs.ErrNotExist
	}
	return cgroup.Usage{CPUTime: cpu, Memory: 9, WorkingSet: 8}, nil
}

func TestTheRateIsThatBetweenTwoSamples(t *testing.T) {
	kernel := cgroups{"a": 5 * time.Second}
	s := Sampler{Read: kernel.read}
	start := time.Unix(1000, 0)
	a, b := Cgroup{"a", start.Add(-10 * time.Second)}, Cgroup{"b", start.Add(19 * time.Second)}
	cores := func(path string, want uint64) {
		t.Helper()
		if got, ok := s.LastSample(path); !ok || got.NanoCores != want {
			t.Errorf("%s uses %d, %v, want %d", path, got.NanoCores, ok, want)
		}
	}
	s.SampleAll(start, []Cgroup{a, b}) // b does not exist yet
	cores("a", 5e8)                    // since it was created
	if _, ok := s.LastSample("b"); ok {
		t.Error("a cgroup that is not there has a sample")
	}
	kernel["a"] += 20 * time.Second
	s.SampleAll(start.Add(10*time.Second), []Cgroup{a})
	cores("a", 2e9)
	kernel["b"] = time.Second
	s.SampleMissing(start.Add(20*time.Second), []Cgroup{a, b})
	cores("a", 2e9) // unchanged
	cores("b", 1e9)
	kernel["a"] = time.Second // a new cgroup with the same name
	s.SampleAll(start.Add(20*time.Second), []Cgroup{{"a", start.Add(18 * time.Second)}})
	cores("a", 5e8)
	if _, ok := s.LastSample("b"); ok {
		t.Error("what was not asked for is still there")
	}
	if got, want := s.TotalCPUTime(), 27*time.Second; got != want {
		t.Errorf("all have used %v, want %v", got, want)
	}
}
