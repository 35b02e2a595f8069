//go:build linux

// Package usage computes the current CPU usage of cgroups. The kernel only counts the CPU time since a cgroup was
// created, so the usage is the difference between two samples.
//
// It has no clock, and takes samples only when it is called.
package usage

import (
	"sync"
	"time"

	"minato/internal/cluster/kubelet/cgroup"
)

// Cgroup is a cgroup to be sampled.
type Cgroup struct {
	Path      string
	CreatedAt time.Time // about when it was created; the first sample gives the average since then
}

// Sample is the resource usage of a cgroup at one point in time.
type Sample struct {
	cgroup.Usage
	At        time.Time
	NanoCores uint64 // average CPU usage since the previous sample; 10⁹ is one core
}

// Sampler keeps the last sample of each cgroup. It is safe for concurrent use.
type Sampler struct {
	// Read reads the usage of a cgroup. After an error, the cgroup is left out: it does not exist yet, or no longer.
	Read func(path string) (cgroup.Usage, error)

	mu    sync.Mutex
	last  map[string]Sample
	total time.Duration
}

// SampleAll samples exactly these cgroups at now, and forgets all others.
func (s *Sampler) SampleAll(now time.Time, groups []Cgroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.last
	s.last = make(map[string]Sample, len(groups))
	for _, g := range groups {
		s.take(now, g, before[g.Path])
	}
}

// SampleMissing samples only those cgroups that have no sample yet. It keeps all existing samples.
func (s *Sampler) SampleMissing(now time.Time, groups []Cgroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == nil {
		s.last = make(map[string]Sample, len(groups))
	}
	for _, g := range groups {
		if _, known := s.last[g.Path]; !known {
			s.take(now, g, Sample{})
		}
	}
}

// take samples one cgroup. before is its last sample, or zero if there is none. The caller holds the mutex.
func (s *Sampler) take(now time.Time, g Cgroup, before Sample) {
	u, err := s.Read(g.Path)
	if err != nil {
		return
	}
	if before.At.IsZero() || u.CPU < before.CPU { // a new cgroup, or one that was created again with the same name
		before = Sample{At: g.CreatedAt}
	}

	sample := Sample{Usage: u, At: now}
	used := u.CPU - before.CPU
	passed := now.Sub(before.At)
	if passed > 0 {
		sample.NanoCores = uint64(float64(used) / passed.Seconds())
	}

	s.last[g.Path] = sample
	s.total += used
}

// TotalCPUTime returns the CPU time of all cgroups that were ever sampled. It never decreases.
func (s *Sampler) TotalCPUTime() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// LastSample returns the newest sample of a cgroup.
func (s *Sampler) LastSample(path string) (Sample, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sample, ok := s.last[path]
	return sample, ok
}
