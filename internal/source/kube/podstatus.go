package kube

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/kubectl/pkg/util/podutils"

	"minato/internal/model"
)

// NotReadyCause says why a pod is not ready. It is zero if the pod is ready, or if its status gives no reason.
type NotReadyCause struct {
	Message string
	Reason  string // one word, as `kubectl get pods` shows it; may be empty
	IsStuck bool   // the pod is scheduled, but has failed or exited rather than starting slowly
}

// imagePullReasons are the reasons that the kubelet reports when it cannot get an image.
var imagePullReasons = []string{"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"}

// startupReasons are the reasons for which a container waits during a normal start.
var startupReasons = []string{"", "ContainerCreating", "PodInitializing"}

// IsImagePullError reports whether the node cannot pull the image of a container.
func (c NotReadyCause) IsImagePullError() bool {
	return slices.Contains(imagePullReasons, c.Reason)
}

// DiagnosePod derives from the status of a pod why it is not ready.
func DiagnosePod(pod *corev1.Pod) NotReadyCause {
	containerCause := diagnoseContainers(pod)
	status := &pod.Status

	switch {
	case pod.DeletionTimestamp != nil:
		return NotReadyCause{Message: "it is being deleted", Reason: "Terminating"}
	case status.Phase == corev1.PodSucceeded:
		return NotReadyCause{Message: "its containers have ended", Reason: "Completed", IsStuck: true}
	case status.Phase == corev1.PodFailed:
		summary := cmp.Or(status.Reason, containerCause.Message)
		return NotReadyCause{
			Message: "it has failed" + detailSuffix(summary) + detailSuffix(status.Message),
			Reason:  status.Reason,
			IsStuck: true,
		}
	}

	var conditionCause NotReadyCause
	for _, c := range status.Conditions {
		switch {
		case c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse:
			return NotReadyCause{Message: "it is on no node" + detailSuffix(cmp.Or(c.Message, c.Reason)), Reason: c.Reason}
		case c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue:
			return NotReadyCause{}
		case c.Type == corev1.PodReady:
			conditionCause.Message = FirstLine(cmp.Or(c.Message, c.Reason, "its condition Ready is false"))
		}
	}
	// The cause from a container is more specific than the Ready condition.
	return cmp.Or(containerCause, conditionCause)
}

// diagnoseContainers returns the cause for the first stuck container of a pod or, if none is stuck, for the first
// container that is not ready.
func diagnoseContainers(pod *corev1.Pod) NotReadyCause {
	var result NotReadyCause
	for _, status := range slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses) {
		if status.Ready {
			continue
		}

		cause := diagnoseContainer(pod, status)
		if result.Message == "" || (cause.IsStuck && !result.IsStuck) {
			cause.Message = "container " + status.Name + " " + cause.Message
			result = cause
		}
	}
	return result
}

// detailSuffix returns ": " followed by the first line of message, or "" if message is blank.
func detailSuffix(message string) string {
	return model.PrefixIfNotEmpty(": ", FirstLine(strings.TrimSpace(message)))
}

// diagnoseContainer says why one container is not ready. The message has no subject, as in "is not ready", because the
// caller prepends the container's name.
func diagnoseContainer(pod *corev1.Pod, status corev1.ContainerStatus) NotReadyCause {
	waiting := status.State.Waiting
	terminated := status.State.Terminated
	lastExit := status.LastTerminationState.Terminated

	switch {
	case waiting != nil && lastExit != nil:
		detail := detailSuffix(lastExit.Message)
		return NotReadyCause{
			Message: fmt.Sprintf("waits (%s) after it ended with exit code %d%s", waiting.Reason, lastExit.ExitCode, detail),
			Reason:  waiting.Reason,
			IsStuck: true,
		}
	case waiting != nil:
		return NotReadyCause{
			Message: fmt.Sprintf("waits (%s)%s", waiting.Reason, detailSuffix(waiting.Message)),
			Reason:  waiting.Reason,
			IsStuck: !slices.Contains(startupReasons, waiting.Reason),
		}
	case terminated != nil:
		detail := detailSuffix(cmp.Or(terminated.Message, terminated.Reason))
		return NotReadyCause{
			Message: fmt.Sprintf("has ended with exit code %d%s", terminated.ExitCode, detail),
			Reason:  terminated.Reason,
			IsStuck: terminated.ExitCode != 0,
		}
	}

	// The container is running, so a probe may be what keeps it from being ready.
	container, probe := probeBlockingReadiness(pod, status)
	if probe == nil {
		return NotReadyCause{Message: "is not ready"}
	}

	prefix := "does not pass its readiness"
	if probe == container.StartupProbe {
		prefix = "has not passed its startup"
	}
	_, description := probeTarget(container, probe)
	return NotReadyCause{Message: prefix + " probe (" + description + ")"}
}

// probeBlockingReadiness returns a running container, and the probe that keeps it from becoming ready. The probe is nil
// if there is none.
func probeBlockingReadiness(pod *corev1.Pod, status corev1.ContainerStatus) (*corev1.Container, *corev1.Probe) {
	i := slices.IndexFunc(pod.Spec.Containers, func(c corev1.Container) bool { return c.Name == status.Name })
	if i < 0 || status.Ready || status.State.Waiting != nil || status.State.Terminated != nil {
		return nil, nil
	}

	container := &pod.Spec.Containers[i]
	if container.StartupProbe != nil && status.Started != nil && !*status.Started {
		return container, container.StartupProbe
	}
	return container, container.ReadinessProbe
}

// FirstLine returns the first line of a message from another program, made safe to print. It truncates long lines, and
// replaces control characters with spaces.
func FirstLine(text string) string {
	const maxRunes = 240

	text, _, _ = strings.Cut(text, "\n")
	text = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)

	if r := []rune(text); len(r) > maxRunes {
		return string(r[:maxRunes]) + "..."
	}
	return text
}

// PodState is the readiness of a pod.
type PodState struct {
	Name  string
	Ready bool
	NotReadyCause
}

// ParsePodStates parses the output of `kubectl get pods -o json`. If a pod has no Reason, its phase is used instead.
func ParsePodStates(output string) ([]PodState, error) {
	var list corev1.PodList
	err := json.Unmarshal([]byte(output), &list)

	var states []PodState
	for _, pod := range list.Items {
		state := PodState{Name: pod.Name, Ready: IsPodReady(&pod), NotReadyCause: DiagnosePod(&pod)}
		state.Reason = cmp.Or(state.Reason, string(pod.Status.Phase))
		states = append(states, state)
	}
	return states, err
}

// IsPodReady reports whether a pod is ready, and is not being deleted.
func IsPodReady(p *corev1.Pod) bool { return p.DeletionTimestamp == nil && podutils.IsPodReady(p) }

// IsPodFinished reports whether a pod has succeeded or failed, so that none of its containers will run again.
func IsPodFinished(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
}
