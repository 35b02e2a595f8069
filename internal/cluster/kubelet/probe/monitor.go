package probe

import (
	"context"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/kubelet/events"
	"k8s.io/kubernetes/pkg/probe"
)

// maxProbeAttempts is how many times a probe is tried if it returns an error (the kubelet's maxProbeRetries).
const maxProbeAttempts = 3

// Container is a running container to watch. Monitor does not modify it.
type Container struct {
	ID        string
	Pod       *v1.Pod
	Spec      *v1.Container
	PodIP     string
	StartedAt time.Time
	// WasStarted and WasReady are the container's state before minato restarted. Restarting minato must not make a
	// container unready.
	WasStarted, WasReady bool
}

// State is the current result of a container's probes. A probe that the container does not define counts as successful.
type State struct {
	Started     bool   // the startup probe has succeeded
	Ready       bool   // started, and the readiness probe succeeds
	Alive       bool   // neither liveness nor startup probe has failed
	FailedProbe string // the kind of probe that failed, "Liveness" or "Startup"; empty while Alive
}

// Monitor runs the probes of containers. It calls OnChange when a container's State changes, and RecordEvent when a
// probe fails. Both are called from multiple goroutines and must not block.
type Monitor struct {
	Prober      Prober
	OnChange    func(*v1.Pod)
	RecordEvent func(c Container, eventType, reason, message string)

	mu             sync.Mutex
	containersByID map[string]*watchedContainer
	stopped        bool
	workers        sync.WaitGroup
}

// watchedContainer holds the probe state of one container and the functions that stop its probes.
type watchedContainer struct {
	Container
	mu             sync.Mutex
	state          State
	cancel         context.CancelFunc // stops all probes
	cancelLiveness context.CancelFunc // stops only the startup and liveness probes
}

// Watch starts the probes of a container. They run until Forget or Stop is called. A second call for the same ID does
// nothing.
func (m *Monitor) Watch(c Container) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.stopped || m.containersByID[c.ID] != nil {
		return
	}
	if m.containersByID == nil {
		m.containersByID = make(map[string]*watchedContainer)
	}

	ctx, cancel := context.WithCancel(context.Background())
	livenessCtx, cancelLiveness := context.WithCancel(ctx)
	started := c.Spec.StartupProbe == nil || c.WasStarted
	w := &watchedContainer{
		Container:      c,
		cancel:         cancel,
		cancelLiveness: cancelLiveness,
		state: State{
			Started: started,
			Ready:   started && (c.Spec.ReadinessProbe == nil || c.WasReady),
			Alive:   true,
		},
	}
	m.containersByID[c.ID] = w

	if c.Spec.StartupProbe != nil || c.Spec.ReadinessProbe != nil || c.Spec.LivenessProbe != nil {
		m.workers.Go(func() { m.runProbes(ctx, livenessCtx, w) })
	}
}

// State returns the state of a container; ok is false if it is not watched.
func (m *Monitor) State(id string) (state State, ok bool) {
	m.mu.Lock()
	w := m.containersByID[id]
	m.mu.Unlock()
	if w == nil {
		return State{}, false
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state, true
}

// Forget stops the probes of an exited container and discards its state.
func (m *Monitor) Forget(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if w := m.containersByID[id]; w != nil {
		w.cancel()
		delete(m.containersByID, id)
	}
}

// MarkTerminating stops the startup and liveness probes of a container that is shutting down. The readiness probe
// continues, so that the pod's readiness stays correct.
func (m *Monitor) MarkTerminating(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if w := m.containersByID[id]; w != nil {
		w.cancelLiveness()
	}
}

// Stop cancels all probes and waits for them to finish.
func (m *Monitor) Stop() {
	m.mu.Lock()
	m.stopped = true
	for _, w := range m.containersByID {
		w.cancel()
	}
	m.mu.Unlock()
	m.workers.Wait()
}

// runProbes runs a container's startup probe until it succeeds, and then its liveness and readiness probes
// concurrently. Canceling livenessCtx stops only the startup and liveness probes.
func (m *Monitor) runProbes(ctx, livenessCtx context.Context, w *watchedContainer) {
	if spec := w.Spec.StartupProbe; spec != nil && !w.WasStarted {
		started := m.waitForStartup(livenessCtx, w, spec)
		if !started {
			return
		}
	}

	var wg sync.WaitGroup
	if spec := w.Spec.LivenessProbe; spec != nil {
		wg.Go(func() {
			m.probePeriodically(livenessCtx, w, spec, "Liveness", func(r Result) bool {
				if r == probe.Failure {
					m.updateState(w, func(s *State) {
						s.Alive = false
						s.FailedProbe = "Liveness"
					})
				}
				return r != probe.Failure // after a failure, the container is restarted
			})
		})
	}

	if spec := w.Spec.ReadinessProbe; spec != nil {
		wg.Go(func() {
			m.probePeriodically(ctx, w, spec, "Readiness", func(r Result) bool {
				m.updateState(w, func(s *State) { s.Ready = r == probe.Success })
				return true
			})
		})
	}
	wg.Wait()
}

// waitForStartup runs the startup probe until it reaches its success or failure threshold, and reports whether it
// succeeded.
func (m *Monitor) waitForStartup(ctx context.Context, w *watchedContainer, spec *v1.Probe) (started bool) {
	m.probePeriodically(ctx, w, spec, "Startup", func(r Result) bool {
		m.updateState(w, func(s *State) {
			if r == probe.Failure {
				s.Alive = false
				s.FailedProbe = "Startup"
				return
			}
			started = true
			s.Started = true
			s.Ready = w.Spec.ReadinessProbe == nil
		})
		return false // either result is final, so stop probing
	})
	return started
}

// probePeriodically runs a probe after its initial delay, and then once per period. It calls onResult whenever the
// number of consecutive equal results has reached the success or failure threshold. It returns when onResult returns
// false or ctx is canceled.
func (m *Monitor) probePeriodically(
	ctx context.Context, w *watchedContainer, spec *v1.Probe, kind string, onResult func(Result) bool,
) {
	uptime := max(0, time.Since(w.StartedAt)) // StartedAt is in the future if the clock was set back
	initialDelay := time.Duration(spec.InitialDelaySeconds) * time.Second
	timer := time.NewTimer(max(0, initialDelay-uptime))
	defer timer.Stop()

	var lastResult Result
	var streak int32
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}

		timer.Reset(time.Duration(spec.PeriodSeconds) * time.Second)
		result, ok := m.probeWithRetries(ctx, w, spec, kind)
		if ctx.Err() != nil {
			return
		}
		if !ok {
			continue
		}

		if result == lastResult {
			streak++
		} else {
			lastResult = result
			streak = 1
		}

		threshold := spec.FailureThreshold
		if result == probe.Success {
			threshold = spec.SuccessThreshold
		}
		if streak < threshold {
			continue
		}
		if keepProbing := onResult(result); !keepProbing {
			return
		}
	}
}

// probeWithRetries runs a probe, retries it on errors, and records failures as Events. A warning counts as a success.
// The boolean is false if there is no result.
func (m *Monitor) probeWithRetries(
	ctx context.Context, w *watchedContainer, spec *v1.Probe, kind string,
) (Result, bool) {
	var result Result
	var output string
	var err error
	for range maxProbeAttempts {
		result, output, err = m.Prober.Probe(ctx, spec, w.Container)
		if err == nil || ctx.Err() != nil {
			break
		}
	}

	if ctx.Err() != nil {
		return "", false
	}

	switch {
	case err != nil:
		m.RecordEvent(w.Container, v1.EventTypeWarning, events.ContainerUnhealthy,
			kind+" probe errored and resulted in "+string(result)+" state: "+err.Error())
		return "", false
	case result == probe.Warning:
		m.RecordEvent(w.Container, v1.EventTypeWarning, events.ContainerProbeWarning, kind+" probe warning: "+output)
		return probe.Success, true
	case result == probe.Success:
		return probe.Success, true
	}

	m.RecordEvent(w.Container, v1.EventTypeWarning, events.ContainerUnhealthy, kind+" probe failed: "+output)
	return probe.Failure, true
}

// updateState applies change to the container's state, and calls OnChange if the state differs afterwards.
func (m *Monitor) updateState(w *watchedContainer, change func(*State)) {
	w.mu.Lock()
	old := w.state
	change(&w.state)
	changed := w.state != old
	w.mu.Unlock()

	if changed {
		m.OnChange(w.Pod)
	}
}
