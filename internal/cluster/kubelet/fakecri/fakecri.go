// Package fakecri is a container runtime without containers, for tests of the kubelet. It records the sandboxes and
// containers that it should run, lets tests end containers, and makes calls fail at random.
//
// It panics if its caller violates the rules of the CRI, for example by starting a container twice or by removing a
// running one. It runs no processes. It uses the clock of the time package, so tests can use a fake clock.
package fakecri

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Runtime is the fake runtime. Methods of the interface that it does not implement panic.
type Runtime struct {
	internalapi.RuntimeService

	// FailureRate is the share of calls that fail, from 0 to 1. Half of the failing calls still do their work.
	FailureRate float64
	// StopDelay is how long a container takes to stop after its signal. If that is longer than the grace period, the
	// container is killed.
	StopDelay time.Duration
	// WritableLayerBytes is what each container has written to its own layer, in bytes.
	WritableLayerBytes uint64
	// RuntimeVersion is the version of the runtime.
	RuntimeVersion string

	mu           sync.Mutex
	random       *rand.Rand
	lastID       int
	sandboxes    map[string]*sandbox
	containers   map[string]*container
	calls        []string
	exitCodes    []int32
	startedNames []string // names of containers, in the order of their starts

	boundaryCount int    // how many were passed
	crashAt       int    // the boundary at which the caller dies; 0 for none
	onCrash       func() // called at the crash
	crashed       bool
}

type sandbox struct {
	config    *cri.PodSandboxConfig
	ready     bool
	createdAt time.Time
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

// runCall records a call and does its work. At random, it fails before or after the work.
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

func (r *Runtime) runWithFaults(name string, work func() error) error {
	fault := status.Error(codes.Unavailable, "injected fault in "+name)
	switch f := r.random.Float64(); {
	case f < r.FailureRate/2:
		return fault
	case f < r.FailureRate:
		if err := work(); err != nil {
			return err
		}
		return fault
	}
	return work()
}

// CallCount returns how often a method was called.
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

// ExitContainer ends the newest running container with a name.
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

// IsRunning reports whether a container with a name is running.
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

// ExitCodes returns the exit codes of all ended containers, in the order in which they ended.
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

func (r *Runtime) markExited(c *container, code int32) {
	r.exitCodes = append(r.exitCodes, code)
	c.state = cri.ContainerState_CONTAINER_EXITED
	c.exitCode = code
	c.finishedAt = time.Now()
}

// ContainerConfig returns the configuration of the newest container with a name, and that of its sandbox. Both are nil
// if there is no such container.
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

// creationTime returns the time for a new object. It is later than that of all earlier objects, even if the clock stands still.
func (r *Runtime) creationTime() time.Time { return time.Now().Add(time.Duration(r.lastID)) }

func notFoundError(kind, id string) error { return status.Errorf(codes.NotFound, "no %s %s", kind, id) }

// RunPodSandbox creates a sandbox with the address 10.0.0.1.
func (r *Runtime) RunPodSandbox(_ context.Context, config *cri.PodSandboxConfig, _ string) (id string, err error) {
	err = r.runCall("RunPodSandbox", func() error {
		for _, s := range r.sandboxes {
			if s.ready && s.config.Metadata.Uid == config.Metadata.Uid {
				panic("a second sandbox beside a ready one of pod " + config.Metadata.Name)
			}
			if s.config.Metadata.Uid == config.Metadata.Uid && s.config.Metadata.Attempt == config.Metadata.Attempt {
				return status.Errorf(codes.Unknown, "failed to reserve sandbox name of pod %s", config.Metadata.Name)
			}
		}
		id = r.newID("sandbox")
		r.sandboxes[id] = &sandbox{config: config, ready: true, createdAt: r.creationTime()}
		return nil
	})
	return id, err
}

// StopPodSandbox stops a sandbox and its containers.
func (r *Runtime) StopPodSandbox(_ context.Context, id string) error {
	return r.runCall("StopPodSandbox", func() error {
		if s := r.sandboxes[id]; s != nil {
			s.ready = false
		}
		for _, c := range r.containers {
			if c.sandboxID == id && c.state == cri.ContainerState_CONTAINER_RUNNING {
				r.markExited(c, 137)
			}
		}
		return nil
	})
}

// RemovePodSandbox removes a sandbox that was stopped.
func (r *Runtime) RemovePodSandbox(_ context.Context, id string) error {
	return r.runCall("RemovePodSandbox", func() error {
		if s := r.sandboxes[id]; s != nil && s.ready {
			panic("removing a ready sandbox")
		}
		delete(r.sandboxes, id)
		maps.DeleteFunc(r.containers, func(_ string, c *container) bool { return c.sandboxID == id })
		return nil
	})
}

// PodSandboxStatus returns the status of a sandbox.
func (r *Runtime) PodSandboxStatus(_ context.Context, id string, _ bool) (response *cri.PodSandboxStatusResponse,
	err error) {
	err = r.runCall("PodSandboxStatus", func() error {
		s := r.sandboxes[id]
		if s == nil {
			return notFoundError("sandbox", id)
		}

		response = &cri.PodSandboxStatusResponse{Status: &cri.PodSandboxStatus{
			Id:          id,
			Metadata:    s.config.Metadata,
			State:       s.criState(),
			CreatedAt:   s.createdAt.UnixNano(),
			Network:     &cri.PodSandboxNetworkStatus{Ip: "10.0.0.1"},
			Labels:      s.config.Labels,
			Annotations: s.config.Annotations,
			Linux: &cri.LinuxPodSandboxStatus{
				Namespaces: &cri.Namespace{Options: s.config.Linux.SecurityContext.NamespaceOptions}},
		}}
		return nil
	})
	return response, err
}

func (s *sandbox) criState() cri.PodSandboxState {
	if s.ready {
		return cri.PodSandboxState_SANDBOX_READY
	}
	return cri.PodSandboxState_SANDBOX_NOTREADY
}

// ListPodSandbox returns the sandboxes that have the labels of filter.
func (r *Runtime) ListPodSandbox(_ context.Context, filter *cri.PodSandboxFilter) (list []*cri.PodSandbox, err error) {
	err = r.runCall("ListPodSandbox", func() error {
		for id, s := range r.sandboxes {
			if matchesSelector(filter.GetLabelSelector(), s.config.Labels) {
				list = append(list, &cri.PodSandbox{
					Id:        id,
					Metadata:  s.config.Metadata,
					State:     s.criState(),
					CreatedAt: s.createdAt.UnixNano(),
					Labels:    s.config.Labels,
				})
			}
		}
		return nil
	})
	return list, err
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

// StopContainer waits for the container to stop, and kills it after its grace period.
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
			code := int32(0)
			if delay < r.StopDelay {
				code = 137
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

// ListContainers returns the containers that have the labels of filter.
func (r *Runtime) ListContainers(_ context.Context, filter *cri.ContainerFilter) (list []*cri.Container, err error) {
	err = r.runCall("ListContainers", func() error {
		for id, c := range r.containers {
			if matchesSelector(filter.GetLabelSelector(), c.config.Labels) &&
				(filter.GetPodSandboxId() == "" || filter.GetPodSandboxId() == c.sandboxID) {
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

// ListContainerStats reports that every container has written Written bytes.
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

// Version returns Release.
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
