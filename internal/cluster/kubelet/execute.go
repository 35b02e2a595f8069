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

// executePlan performs the planned actions. It returns the delay until a container in back-off or a failed resize may
// be retried, or 0 if there is none. A container that fails to start is not an error; the reason appears in the pod's
// status instead.
func (w *worker) executePlan(
	ctx context.Context, observed *kubecontainer.PodStatus, plan podActions,
) (retryDelay time.Duration, err error) {
	if plan.killPod {
		// Unless a new sandbox replaces the old one, the pod has finished and nothing is left to do.
		if err := w.killPod(ctx, observed, plan); err != nil || !plan.createSandbox {
			return 0, err
		}
	}

	for _, kill := range plan.kill {
		if err := w.stopper.stopContainer(ctx, w.pod, kill, observed.IPs, nil); err != nil {
			return 0, err
		}
	}

	if len(plan.resize) > 0 || plan.updatePodLimits {
		retryDelay = w.resizer.actuateResize(ctx, w.pod, plan.resize)
	}
	if len(plan.start) == 0 && !plan.createSandbox {
		return retryDelay, nil
	}

	sandbox, err := w.ensureSandbox(ctx, observed, plan)
	if err != nil {
		return 0, err
	}

	for _, start := range plan.start {
		wait, started := w.podStarter.tryStart(ctx, w.pod, start.container, sandbox)
		if wait > 0 {
			retryDelay = shorterDelay(retryDelay, wait)
		}
		// An init container that cannot start blocks the containers after it. A sidecar does not.
		if !started && start.isInit && !podutil.IsRestartableInitContainer(start.container) {
			break
		}
	}
	return retryDelay, nil
}

// killPod stops all containers and the sandbox. If a new sandbox will follow, it removes the init containers, because
// they have to run again.
func (w *worker) killPod(ctx context.Context, observed *kubecontainer.PodStatus, plan podActions) error {
	if plan.createSandbox && plan.sandboxID != "" {
		w.recorder.Event(w.pod, v1.EventTypeNormal, events.SandboxChanged,
			"Pod sandbox changed, it will be killed and re-created.")
	}

	if err := w.stopper.stopAll(ctx, w.pod, observed); err != nil {
		return err
	}
	if err := w.runtime.stopSandboxes(ctx, observed); err != nil || !plan.createSandbox {
		return err
	}

	for i := range w.pod.Spec.InitContainers {
		for _, s := range observed.ContainerStatuses {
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

// ensureSandbox returns the pod's sandbox. If the plan asks for a new one, it creates the pod's cgroup and the sandbox,
// and reports the pod's new IPs. A failure is also recorded as an Event.
func (w *worker) ensureSandbox(
	ctx context.Context, observed *kubecontainer.PodStatus, plan podActions,
) (podSandbox, error) {
	fail := func(event, action string, err error) (podSandbox, error) {
		w.recorder.Event(w.pod, v1.EventTypeWarning, event, action+": "+err.Error())
		return podSandbox{}, fmt.Errorf("prepare the sandbox: %w", err)
	}

	config, err := w.configGenerator.sandboxConfig(ctx, w.pod, plan.attempt)
	if err != nil {
		return fail(events.FailedCreatePodSandBox, "Failed to create pod sandbox", err)
	}

	sandbox := podSandbox{
		id:      plan.sandboxID,
		config:  config,
		ips:     observed.IPs,
		volumes: w.mounts.mounted,
		status:  observed,
	}
	if !plan.createSandbox {
		// Keep the existing sandbox. During a resize, a container starts with its new resources, so first raise the limits of
		// the pod's cgroup to make room for them.
		if w.resizer.needsLimitsUpdate(w.pod) {
			if err := w.resizer.raiseLimits(w.pod); err != nil {
				w.log.Warn("raising the pod's cgroup limits failed", "pod", w.id, "error", err)
			}
		}
		return sandbox, nil
	}

	ctx = context.WithoutCancel(ctx) // never leave a sandbox half created
	if err := w.resizer.setLimits(w.pod); err != nil {
		w.sandboxFailed.Store(true) // makes nodeStartCheck test whether the node can start any pod
		return fail(events.FailedToCreatePodContainer, "unable to ensure pod container exists", err)
	}

	sandbox.id, err = w.runtime.RunPodSandbox(ctx, config, "")
	if err != nil {
		w.sandboxFailed.Store(true)
		return fail(events.FailedCreatePodSandBox, "Failed to create pod sandbox", err)
	}

	response, err := w.runtime.PodSandboxStatus(ctx, sandbox.id, false)
	if err != nil {
		return fail(events.FailedStatusPodSandBox, "Unable to get pod sandbox status", err)
	}

	markHostNetwork(response.GetStatus())
	sandbox.ips = sandboxIPs(response.GetStatus())

	// Report the pod's IPs now, because pulling images may take long. The new sandbox has no containers yet.
	updated := *observed
	updated.IPs = sandbox.ips
	updated.SandboxStatuses = []*cri.PodSandboxStatus{response.GetStatus()}
	updated.ActiveContainerStatuses = nil
	w.reportStatus(&updated, podActive, nil)
	return sandbox, nil
}
