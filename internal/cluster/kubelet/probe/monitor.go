package probe

import (
	"context"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/kubernetes/pkg/kubelet/events"
	"k8s.io/kubernetes/pkg/probe"
)

// maxTries is how often a probe is sent if it gives no result (kubelet's maxProbeRetries).
const maxTries = 3

// Container is a running container to watch. Monitor does not modify it.
type Container struct {
	ID        string
	Pod       *v1.Pod
	Spec      *v1.Container
	PodIP     string
	StartedAt time.Time
	// WasStarted and WasReady are the container's state before a restart of this program. Such a restart must not make
	// a container unready.
	WasStarted, WasReady bool
}

// State is what the probes of a container have found so far. The field of a probe that the container does not have is
// true.
type State struct {
	Started     bool   // the startup probe has succeeded
	Ready       bool   // started, and the readiness probe succeeds
	Alive       bool   // neither liveness nor startup probe has failed
	FailedProbe string // the kind of probe that failed, "Liveness" or "Startup"; empty while Alive
}

// Monitor sends the probes of containers. It calls Changed when the State of a container has changed, and Event when a
// probe fails. Both are called from several goroutines and must not block.
type Monitor struct {
	Prober      Prober
	OnChange    func(*v1.Pod)
	RecordEvent func(c Container, eventType, reason, message string)

	mu      sync.Mutex
	watched map[string]*watch
	stopped bool
	running sync.WaitGroup
}

// watch holds the state of one container and ends its probes.
type watch struct {
	Container
	mu       sync.Mutex
	state    State
	cancel   context.CancelFunc // ends all probes
	demanded context.CancelFunc // ends the startup and liveness probes
}

// Watch starts the probes of a container. They end with Forget or Stop. A second call for the same ID does nothing.
func (m *Monitor) Watch(c Container) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.stopped || m.watched[c.ID] != nil {
		return
	}
	if m.watched == nil {
		m.watched = make(map[string]*watch)
	}

	ctx, cancel := context.WithCancel(context.Background())
	demanding, demanded := context.WithCancel(ctx)
	started := c.Spec.StartupProbe == nil || c.WasStarted
	w := &watch{
		Container: c,
		cancel:    cancel,
		demanded:  demanded,
		state: State{
			Started: started,
			Ready:   started && (c.Spec.ReadinessProbe == nil || c.WasReady),
			Alive:   true,
		},
	}

	m.watched[c.ID] = w
	if c.Spec.StartupProbe != nil || c.Spec.ReadinessProbe != nil || c.Spec.LivenessProbe != nil {
		m.running.Go(func() { m.run(ctx, demanding, w) })
	}
}

// State returns the state of a container; ok is false if it is not watched.
func (m *Monitor) State(id string) (state State, ok bool) {
	m.mu.Lock()
	w := m.watched[id]
	m.mu.Unlock()
	if w == nil {
		return State{}, false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state, true
}

// Forget ends the probes of a container that has ended.
func (m *Monitor) Forget(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if w := m.watched[id]; w != nil {
		w.cancel()
		delete(m.watched, id)
	}
}

// MarkTerminating ends the startup and liveness probes of a container that is being stopped. The readiness probe
// continues, so that the pod's readiness stays correct.
func (m *Monitor) MarkTerminating(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if w := m.watched[id]; w != nil {
		w.demanded()
	}
}

// Stop ends all probes and waits for them.
func (m *Monitor) Stop() {
	m.mu.Lock()
	m.stopped = true
	for _, w := range m.watched {
		w.cancel()
	}
	m.mu.Unlock()
	m.running.Wait()
}

// run sends the startup probe of a container until it succeeds, and then the other probes concurrently.
func (m *Monitor) run(ctx, demanding context.Context, w *watch) {
	if spec := w.Spec.StartupProbe; spec != nil && !w.WasStarted && !m.startup(demanding, w, spec) {
		return
	}

	var both sync.WaitGroup
	if spec := w.Spec.LivenessProbe; spec != nil {
		both.Go(func() {
			m.repeat(demanding, w, spec, "Liveness", func(r Result) bool {
				if r == probe.Failure {
					m.set(w, func(s *State) {
						s.Alive = false
						s.FailedProbe = "Liveness"
					})
				}
				return r != probe.Failure // after a failure, the container is restarted
			})
		})
	}

	if spec := w.Spec.ReadinessProbe; spec != nil {
		both.Go(func() {
			m.repeat(ctx, w, spec, "Readiness", func(r Result) bool {
				m.set(w, func(s *State) { s.Ready = r == probe.Success })
				return true
			})
		})
	}
	both.Wait()
}

// startup reports whether the startup probe succeeded.
func (m *Monitor) startup(ctx context.Context, w *watch, spec *v1.Probe) (started bool) {
	m.repeat(ctx, w, spec, "Startup", func(r Result) bool {
		m.set(w, func(s *State) {
			if r == probe.Failure {
				s.Alive = false
				s.FailedProbe = "Startup"
				return
			}
			s.Started, started = true, true
			s.Ready = w.Spec.ReadinessProbe == nil
		})
		return false
	})
	return started
}

// repeat sends a probe right after its initial delay, and then once per period. It calls decide when the same result
// has come as many times in a row as its threshold requires. It ends when decide returns false.
func (m *Monitor) repeat(ctx context.Context, w *watch, spec *v1.Probe, kind string, decide func(Result) bool) {
	ran := max(0, time.Since(w.StartedAt)) // the start is in the future if the clock was set back
	timer := time.NewTimer(max(0, time.Duration(spec.InitialDelaySeconds)*time.Second-ran))
	defer timer.Stop()

	var last Result
	var run int32
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}

		timer.Reset(time.Duration(spec.PeriodSeconds) * time.Second)
		result, ok := m.once(ctx, w, spec, kind)
		if ctx.Err() != nil {
			return
		}
		if !ok {
			continue
		}

		if result == last {
			run++
		} else {
			last = result
			run = 1
		}

		threshold := spec.FailureThreshold
		if result == probe.Success {
			threshold = spec.SuccessThreshold
		}
		if run >= threshold && !decide(result) {
			return
		}
	}
}

// once sends a probe, again if it gives no result, and reports failures as Events. A warning counts as a success.
func (m *Monitor) once(ctx context.Context, w *watch, spec *v1.Probe, kind string) (Result, bool) {
	var result Result
	var output string
	var err error
	for range maxTries {
		if result, output, err = m.Prober.Probe(ctx, spec, w.Container); err == nil || ctx.Err() != nil {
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

func (m *Monitor) set(w *watch, change func(*State)) {
	w.mu.Lock()
	old := w.state
	change(&w.state)
	changed := w.state != old
	w.mu.Unlock()
	if changed {
		m.OnChange(w.Pod)
	}
}
