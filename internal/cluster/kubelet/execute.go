//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"time"

	v1 "k8s.io/api/core/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/events"
)

// execute carries out a plan. It returns how long to wait until containers in back-off may be tried again. A container
// that cannot be started is no error; the reason is in w.starts.waiting.
func (w *worker) execute(ctx context.Context, runtime *kubecontainer.PodStatus, a actions) (next time.Duration,
	err error) {
	if a.killPod {
		if err := w.killPod(ctx, runtime, a); err != nil || !a.createSandbox {
			return 0, err
		}
	}

	for _, kill := range a.kill {
		if err := w.stopper.stop(ctx, w.pod, kill, runtime.IPs, nil); err != nil {
			return 0, err
		}
	}

	if len(a.resize) > 0 || a.limits {
		next = w.resizer.actuate(ctx, w.pod, a.resize)
	}
	if len(a.start) == 0 && !a.createSandbox {
		return next, nil
	}

	p, err := w.sandbox(ctx, runtime, a)
	if err != nil {
		return 0, err
	}

	for _, start := range a.start {
		wait, started := w.starts.start(ctx, w.pod, start.container, p)
		if wait > 0 {
			next = earlier(next, wait)
		}
		if !started && start.init && !podutil.IsRestartableInitContainer(start.container) {
			break
		}
	}
	return next, nil
}

// killPod stops all containers and the sandbox. If a new sandbox will follow, it removes the init containers, because
// they have to run again.
func (w *worker) killPod(ctx context.Context, runtime *kubecontainer.PodStatus, a actions) error {
	if a.createSandbox && a.sandboxID != "" {
		w.recorder.Event(w.pod, v1.EventTypeNormal, events.SandboxChanged,
			"Pod sandbox changed, it will be killed and re-created.")
	}
	if err := w.stopper.stopAll(ctx, w.pod, runtime); err != nil {
		return err
	}
	if err := w.runtime.stopSandboxes(ctx, runtime); err != nil || !a.createSandbox {
		return err
	}

	for i := range w.pod.Spec.InitContainers {
		for _, s := range runtime.ContainerStatuses {
			if s.Name != w.pod.Spec.InitContainers[i].Name {
				continue
			}
			if err := w.runtime.RemoveContainer(ctx, s.ID.ID); err != nil {
				return fmt.Errorf("remove init container %s: %w", s.Name, err)
			}
		}
	}
	return nil
}

// sandbox returns the pod's sandbox, and creates it if the plan says so.
func (w *worker) sandbox(ctx context.Context, runtime *kubecontainer.PodStatus, a actions) (podSandbox, error) {
	fail := func(event, action string, err error) (podSandbox, error) {
		w.recorder.Event(w.pod, v1.EventTypeWarning, event, action+": "+err.Error())
		return podSandbox{}, fmt.Errorf("prepare the sandbox: %w", err)
	}

	config, err := w.configs.sandbox(ctx, w.pod, a.attempt)
	if err != nil {
		return fail(events.FailedCreatePodSandBox, "Failed to create pod sandbox", err)
	}

	p := podSandbox{id: a.sandboxID, config: config, ips: runtime.IPs, volumes: w.mounts.mounted, status: runtime}
	if !a.createSandbox {
		if w.resizer.differs(w.pod) { // the new limits do not fit yet, but a container that starts now may already need more
			if err := w.resizer.raiseLimits(w.pod); err != nil {
				w.log.Warn("raising the pod's cgroup limits failed", "pod", w.id, "error", err)
			}
		}
		return p, nil
	}

	ctx = context.WithoutCancel(ctx) // never leave a sandbox half created
	if err := w.resizer.setLimits(w.pod); err != nil {
		w.sandboxFailed.Store(true)
		return fail(events.FailedToCreatePodContainer, "unable to ensure pod container exists", err)
	}
	if p.id, err = w.runtime.RunPodSandbox(ctx, config, ""); err != nil {
		w.sandboxFailed.Store(true)
		return fail(events.FailedCreatePodSandBox, "Failed to create pod sandbox", err)
	}

	response, err := w.runtime.PodSandboxStatus(ctx, p.id, false)
	if err != nil {
		return fail(events.FailedStatusPodSandBox, "Unable to get pod sandbox status", err)
	}

	markHostNetwork(response.GetStatus())
	p.ips = sandboxIPs(response.GetStatus())

	// Report the address now: pulling images may take long.
	now := *runtime
	now.IPs, now.SandboxStatuses, now.ActiveContainerStatuses = p.ips, []*cri.PodSandboxStatus{response.GetStatus()}, nil
	w.report(&now, false, nil)
	return p, nil
}
