// Package fakecri is an in-memory container runtime for kubelet tests. It records the sandboxes and containers that it
// is asked to run, lets tests make containers exit, and injects random failures.
//
// It panics if its caller violates the rules of the CRI, for example by starting a container twice or by removing a
// running one. It runs no processes. It uses the clock of the time package, so tests can use a fake clock.
package fakecri

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Runtime is a fake CRI runtime service. Calling a RuntimeService method that it does not implement panics.
type Runtime struct {
	internalapi.RuntimeService

	// FailureRate is the fraction of calls that fail, from 0 to 1. Half of the failing calls still take effect.
	FailureRate float64
	// StopDelay is how long a container takes to stop after its signal. If that is longer than the grace period, the
	// container is killed.
	StopDelay time.Duration
	// WritableLayerBytes is the writable layer usage that is reported for every container.
	WritableLayerBytes uint64
	// RuntimeVersion is the version that Version reports.
	RuntimeVersion string

	mu           sync.Mutex
	random       *rand.Rand
	lastID       int
	sandboxes    map[string]*sandbox
	containers   map[string]*container
	calls        []string
	exitCodes    []int32
	startedNames []string // container names, in start order

	boundaryCount int    // number of call boundaries passed, see CrashAt
	crashAt       int    // the boundary at which the caller crashes; 0 for never
	onCrash       func() // called at the crash
	crashed       bool
}

type container struct {
	sandboxID                        string
	config                           *cri.ContainerConfig
	state                            cri.ContainerState
	createdAt, startedAt, finishedAt time.Time
	exitCode                         int32
}

// New returns an empty runtime. With the same seed, the same calls fail.
func New(seed uint64) *Runtime {
	return &Runtime{
		random:     rand.New(rand.NewPCG(seed, seed)),
		sandboxes:  make(map[string]*sandbox),
		containers: make(map[string]*container),
	}
}

// runCall records a CRI call and runs work under the lock, subject to simulated crashes and injected failures.
func (r *Runtime) runCall(name string, work func() error) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if err := r.passBoundaryLocked(); err != nil {
		return err
	}

	r.calls = append(r.calls, name)
	if err := r.runWithFaults(name, work); err != nil {
		return err
	}
	return r.passBoundaryLocked()
}

// runWithFaults runs work, but fails at random according to FailureRate, either before or after the work.
func (r *Runtime) runWithFaults(name string, work func() error) error {
	fault := status.Error(codes.Unavailable, "injected fault in "+name)
	roll := r.random.Float64()
	switch {
	case roll < r.FailureRate/2:
		return fault
	case roll < r.FailureRate:
		if err := work(); err != nil {
			return err
		}
		return fault
	}
	return work()
}

// CallCount returns how many times the named CRI method was called.
func (r *Runtime) CallCount(name string) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, call := range r.calls {
		if call == name {
			n++
		}
	}
	return n
}

// ExitContainer makes a running container with the given name exit with code. It panics if there is none.
func (r *Runtime) ExitContainer(name string, code int32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.containers {
		if c.config.Metadata.Name == name && c.state == cri.ContainerState_CONTAINER_RUNNING {
			r.markExited(c, code)
			return
		}
	}
	panic("no running container " + name)
}

// IsRunning reports whether a container with the given name is running.
func (r *Runtime) IsRunning(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.containers {
		if c.config.Metadata.Name == name && c.state == cri.ContainerState_CONTAINER_RUNNING {
			return true
		}
	}
	return false
}

// ExitCodes returns the exit codes of all exited containers, in the order in which they exited.
func (r *Runtime) ExitCodes() []int32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.exitCodes)
}

// StartedContainers returns the names of all started containers, in the order in which they were started.
func (r *Runtime) StartedContainers() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.startedNames)
}

// markExited moves a container to the exited state. The caller must hold r.mu.
func (r *Runtime) markExited(c *container, code int32) {
	r.exitCodes = append(r.exitCodes, code)
	c.state = cri.ContainerState_CONTAINER_EXITED
	c.exitCode = code
	c.finishedAt = time.Now()
}

// ContainerConfig returns the configurations of the newest container with the given name and of its sandbox. Both are
// nil if there is no such container.
func (r *Runtime) ContainerConfig(name string) (*cri.ContainerConfig, *cri.PodSandboxConfig) {
	r.mu.Lock()
	defer r.mu.Unlock()

	var newest *container
	for _, c := range r.containers {
		if c.config.Metadata.Name == name && (newest == nil || c.createdAt.After(newest.createdAt)) {
			newest = c
		}
	}

	if newest == nil {
		return nil, nil
	}
	return newest.config, r.sandboxes[newest.sandboxID].config
}

// IsEmpty reports whether there are no sandboxes and no containers.
func (r *Runtime) IsEmpty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.sandboxes)+len(r.containers) == 0
}

func (r *Runtime) newID(kind string) string {
	r.lastID++
	return fmt.Sprintf("%s%d", kind, r.lastID)
}

// creationTime returns the timestamp for a new sandbox or container. It is later than all earlier timestamps, even if a
// fake clock stands still.
func (r *Runtime) creationTime() time.Time {
	return time.Now().Add(time.Duration(r.lastID))
}

func notFoundError(kind, id string) error {
	return status.Errorf(codes.NotFound, "no %s %s", kind, id)
}

func matchesSelector(selector, labels map[string]string) bool {
	for name, value := range selector {
		if labels[name] != value {
			return false
		}
	}
	return true
}

// CreateContainer creates a container in a ready sandbox.
func (r *Runtime) CreateContainer(_ context.Context, sandboxID string, config *cri.ContainerConfig,
	_ *cri.PodSandboxConfig) (id string, err error) {
	err = r.runCall("CreateContainer", func() error {
		if s := r.sandboxes[sandboxID]; s == nil || !s.ready {
			return notFoundError("ready sandbox", sandboxID)
		}

		for _, c := range r.containers {
			if c.sandboxID != sandboxID || c.config.Metadata.Name != config.Metadata.Name {
				continue
			}
			if c.state == cri.ContainerState_CONTAINER_RUNNING {
				panic("a second instance beside a running one of container " + config.Metadata.Name)
			}
			if c.config.Metadata.Attempt == config.Metadata.Attempt {
				return status.Errorf(codes.Unknown, "name of container %s is reserved", config.Metadata.Name)
			}
		}

		id = r.newID("container")
		r.containers[id] = &container{sandboxID: sandboxID, config: config, createdAt: r.creationTime()}
		return nil
	})
	return id, err
}

// StartContainer starts a container that was never started.
func (r *Runtime) StartContainer(_ context.Context, id string) error {
	return r.runCall("StartContainer", func() error {
		c := r.containers[id]
		if c == nil {
			return notFoundError("container", id)
		}
		if c.state != cri.ContainerState_CONTAINER_CREATED {
			panic("starting a container twice")
		}

		c.state = cri.ContainerState_CONTAINER_RUNNING
		c.startedAt = time.Now()
		r.startedNames = append(r.startedNames, c.config.Metadata.Name)
		return nil
	})
}

// StopContainer waits StopDelay for the container to stop. If the grace period (in seconds) expires first, the
// container is killed and exits with code 137.
func (r *Runtime) StopContainer(ctx context.Context, id string, grace int64) error {
	delay := min(r.StopDelay, time.Duration(grace)*time.Second)
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}

	return r.runCall("StopContainer", func() error {
		c := r.containers[id]
		if c == nil {
			return notFoundError("container", id)
		}
		if c.state == cri.ContainerState_CONTAINER_RUNNING {
			var code int32
			if delay < r.StopDelay {
				code = 137 // killed, because the grace period was too short
			}
			r.markExited(c, code)
		}
		return nil
	})
}

// UpdateContainerResources changes the resources of a running container.
func (r *Runtime) UpdateContainerResources(_ context.Context, id string, resources *cri.ContainerResources) error {
	return r.runCall("UpdateContainerResources", func() error {
		c := r.containers[id]
		if c == nil || c.state != cri.ContainerState_CONTAINER_RUNNING {
			return notFoundError("running container", id)
		}
		c.config.Linux.Resources = resources.Linux
		return nil
	})
}

// RemoveContainer removes a container that is not running.
func (r *Runtime) RemoveContainer(_ context.Context, id string) error {
	return r.runCall("RemoveContainer", func() error {
		if c := r.containers[id]; c != nil && c.state == cri.ContainerState_CONTAINER_RUNNING {
			panic("removing a running container")
		}
		delete(r.containers, id)
		return nil
	})
}

// ListContainers returns the containers that match the filter's label selector and sandbox ID.
func (r *Runtime) ListContainers(_ context.Context, filter *cri.ContainerFilter) (list []*cri.Container, err error) {
	err = r.runCall("ListContainers", func() error {
		for id, c := range r.containers {
			inSandbox := filter.GetPodSandboxId() == "" || filter.GetPodSandboxId() == c.sandboxID
			if matchesSelector(filter.GetLabelSelector(), c.config.Labels) && inSandbox {
				list = append(list, &cri.Container{
					Id:           id,
					PodSandboxId: c.sandboxID,
					Metadata:     c.config.Metadata,
					State:        c.state,
					CreatedAt:    c.createdAt.UnixNano(),
					Labels:       c.config.Labels,
				})
			}
		}
		return nil
	})
	return list, err
}

// ContainerStatus returns the status of a container.
func (r *Runtime) ContainerStatus(_ context.Context, id string, _ bool) (response *cri.ContainerStatusResponse,
	err error) {
	err = r.runCall("ContainerStatus", func() error {
		c := r.containers[id]
		if c == nil {
			return notFoundError("container", id)
		}

		s := &cri.ContainerStatus{
			Id:          id,
			Metadata:    c.config.Metadata,
			State:       c.state,
			CreatedAt:   c.createdAt.UnixNano(),
			Image:       c.config.Image,
			Labels:      c.config.Labels,
			Annotations: c.config.Annotations,
			ExitCode:    c.exitCode,
		}
		if !c.startedAt.IsZero() {
			s.StartedAt = c.startedAt.UnixNano()
		}

		if c.state == cri.ContainerState_CONTAINER_EXITED {
			s.FinishedAt = c.finishedAt.UnixNano()
			s.Reason = "Error"
			if c.exitCode == 0 {
				s.Reason = "Completed"
			}
		}

		response = &cri.ContainerStatusResponse{Status: s}
		return nil
	})
	return response, err
}

// ListContainerStats reports WritableLayerBytes for every container that matches the filter's label selector.
func (r *Runtime) ListContainerStats(_ context.Context, filter *cri.ContainerStatsFilter) (list []*cri.ContainerStats,
	err error) {
	err = r.runCall("ListContainerStats", func() error {
		for id, c := range r.containers {
			if matchesSelector(filter.GetLabelSelector(), c.config.Labels) {
				list = append(list, &cri.ContainerStats{
					Attributes:    &cri.ContainerAttributes{Id: id, Metadata: c.config.Metadata},
					WritableLayer: &cri.FilesystemUsage{UsedBytes: &cri.UInt64Value{Value: r.WritableLayerBytes}},
				})
			}
		}
		return nil
	})
	return list, err
}

// Version reports RuntimeVersion under the runtime name "fake".
func (r *Runtime) Version(context.Context, string) (*cri.VersionResponse, error) {
	return &cri.VersionResponse{RuntimeName: "fake", RuntimeVersion: r.RuntimeVersion}, nil
}

// Status reports no problems.
func (r *Runtime) Status(context.Context, bool) (*cri.StatusResponse, error) {
	return &cri.StatusResponse{}, nil
}

// ExecSync runs nothing and succeeds.
func (r *Runtime) ExecSync(context.Context, string, []string, time.Duration) (stdout, stderr []byte, err error) {
	return nil, nil, r.runCall("ExecSync", func() error { return nil })
}

// ReopenContainerLog does nothing.
func (r *Runtime) ReopenContainerLog(context.Context, string) error {
	return r.runCall("ReopenContainerLog", func() error { return nil })
}
