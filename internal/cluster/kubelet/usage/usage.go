//go:build linux

// Package usage computes the current CPU usage of cgroups. The kernel only counts the CPU time since a cgroup was
// created, so the usage is the difference between two samples.
//
// The package has no timer: it takes samples only when it is called.
package usage

import (
	"sync"
	"time"

	"minato/internal/cluster/kubelet/cgroup"
)

// Cgroup is a cgroup to be sampled.
type Cgroup struct {
	Path      string
	CreatedAt time.Time // approximate; the first sample reports the average since this time
}

// Sample is the resource usage of a cgroup at one point in time.
type Sample struct {
	cgroup.Usage
	SampledAt time.Time
	NanoCores uint64 // average CPU usage since the previous sample; 10⁹ is one core
}

// Sampler keeps the last sample of each cgroup. It is safe for concurrent use.
type Sampler struct {
	// Read reads the usage of a cgroup. On an error the cgroup is skipped, because it does not exist yet or was removed.
	Read func(path string) (cgroup.Usage, error)

	mu            sync.Mutex
	samplesByPath map[string]Sample
	totalCPUTime  time.Duration
}

// SampleAll takes a new sample of each of the given cgroups, and forgets all other cgroups.
func (s *Sampler) SampleAll(now time.Time, groups []Cgroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	previous := s.samplesByPath
	s.samplesByPath = make(map[string]Sample, len(groups))
	for _, g := range groups {
		s.takeSample(now, g, previous[g.Path])
	}
}

// SampleMissing samples only those cgroups that have no sample yet. It keeps all existing samples.
func (s *Sampler) SampleMissing(now time.Time, groups []Cgroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.samplesByPath == nil {
		s.samplesByPath = make(map[string]Sample, len(groups))
	}
	for _, g := range groups {
		if _, known := s.samplesByPath[g.Path]; !known {
			s.takeSample(now, g, Sample{})
		}
	}
}

// takeSample samples one cgroup. previous is its last sample, or the zero value if there is none. The caller must hold
// s.mu.
func (s *Sampler) takeSample(now time.Time, group Cgroup, previous Sample) {
	current, err := s.Read(group.Path)
	if err != nil {
		return
	}

	// The cgroup is new, or was recreated under the same path, so measure from its creation.
	if previous.SampledAt.IsZero() || current.CPUTime < previous.CPUTime {
		previous = Sample{SampledAt: group.CreatedAt}
	}

	sample := Sample{Usage: current, SampledAt: now}
	used := current.CPUTime - previous.CPUTime
	elapsed := now.Sub(previous.SampledAt)
	if elapsed > 0 {
		sample.NanoCores = uint64(float64(used) / elapsed.Seconds())
	}

	s.samplesByPath[group.Path] = sample
	s.totalCPUTime += used
}

// TotalCPUTime returns the CPU time of all cgroups that were ever sampled. It never decreases.
func (s *Sampler) TotalCPUTime() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.totalCPUTime
}

// LastSample returns the newest sample of a cgroup.
func (s *Sampler) LastSample(path string) (Sample, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sample, ok := s.samplesByPath[path]
	return sample, ok
}
