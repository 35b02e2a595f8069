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

// NotReadyCause says why a pod is not ready. It is zero if the pod is, or if its status does not say.
type NotReadyCause struct {
	Message  string
	Reason   string // one word, as `kubectl get pods` shows it; may be empty
	Stuck    bool   // the pod is on a node, and is not merely slow to start
	ExitCode int32  // of the container's last run
}

// IsImagePullError reports whether the node cannot get the image of a container.
func (c NotReadyCause) IsImagePullError() bool {
	return slices.Contains([]string{"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"}, c.Reason)
}

// DiagnosePod reads the status of a pod. A container that is stuck comes before one that is slow.
func DiagnosePod(o *corev1.Pod) NotReadyCause {
	var own, first NotReadyCause
	for _, s := range slices.Concat(o.Status.InitContainerStatuses, o.Status.ContainerStatuses) {
		if s.Ready {
			continue
		}
		if t := diagnoseContainer(o, s); first.Message == "" || (t.Stuck && !first.Stuck) {
			t.Message = "container " + s.Name + " " + t.Message
			first = t
		}
	}

	switch s := o.Status; {
	case o.DeletionTimestamp != nil:
		return NotReadyCause{Message: "it is being deleted", Reason: "Terminating"}
	case s.Phase == corev1.PodSucceeded:
		return NotReadyCause{Message: "its containers have ended", Reason: "Completed", Stuck: true}
	case s.Phase == corev1.PodFailed:
		return NotReadyCause{"it has failed" + detailSuffix(cmp.Or(s.Reason, first.Message)) + detailSuffix(s.Message), s.Reason, true,
			first.ExitCode}
	}

	for _, c := range o.Status.Conditions {
		switch {
		case c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse:
			return NotReadyCause{Message: "it is on no node" + detailSuffix(cmp.Or(c.Message, c.Reason)), Reason: c.Reason}
		case c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue:
			return NotReadyCause{}
		case c.Type == corev1.PodReady:
			own.Message = FirstLine(cmp.Or(c.Message, c.Reason, "its condition Ready is false"))
		}
	}
	return cmp.Or(first, own)
}

func detailSuffix(message string) string {
	return model.PrefixIfNotEmpty(": ", FirstLine(strings.TrimSpace(message)))
}

func diagnoseContainer(o *corev1.Pod, s corev1.ContainerStatus) NotReadyCause {
	w := s.State.Waiting
	ended := s.State.Terminated
	last := s.LastTerminationState.Terminated
	switch {
	case w != nil && last != nil:
		return NotReadyCause{fmt.Sprintf("waits (%s) after it ended with exit code %d%s", w.Reason, last.ExitCode,
			detailSuffix(last.Message)), w.Reason, true, last.ExitCode}
	case w != nil:
		return NotReadyCause{
			Message: fmt.Sprintf("waits (%s)%s", w.Reason, detailSuffix(w.Message)),
			Reason:  w.Reason,
			Stuck:   !slices.Contains([]string{"", "ContainerCreating", "PodInitializing"}, w.Reason),
		}
	case ended != nil:
		return NotReadyCause{fmt.Sprintf("has ended with exit code %d%s", ended.ExitCode,
			detailSuffix(cmp.Or(ended.Message, ended.Reason))),
			ended.Reason, ended.ExitCode != 0, ended.ExitCode}
	}

	c, probe := pendingProbe(o, s)
	if probe == nil {
		return NotReadyCause{Message: "is not ready"}
	}

	what := "does not pass its readiness"
	if probe == c.StartupProbe {
		what = "has not passed its startup"
	}

	_, text := probeTarget(c, probe)
	return NotReadyCause{Message: what + " probe (" + text + ")"}
}

// pendingProbe returns the probe that keeps a running container from being ready, or nil.
func pendingProbe(o *corev1.Pod, s corev1.ContainerStatus) (*corev1.Container, *corev1.Probe) {
	i := slices.IndexFunc(o.Spec.Containers, func(c corev1.Container) bool { return c.Name == s.Name })
	if i < 0 || s.Ready || s.State.Waiting != nil || s.State.Terminated != nil {
		return nil, nil
	}
	c := &o.Spec.Containers[i]
	if c.StartupProbe != nil && s.Started != nil && !*s.Started {
		return c, c.StartupProbe
	}
	return c, c.ReadinessProbe
}

// FirstLine shortens a message of another program, which may be long, and may have control codes for a terminal.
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

// ParsePodStates reads the output of `kubectl get pods -o json`. The phase stands in for a missing Reason.
func ParsePodStates(output string) (all []PodState, err error) {
	var list corev1.PodList
	err = json.Unmarshal([]byte(output), &list)
	for _, p := range list.Items {
		s := PodState{p.Name, IsPodReady(&p), DiagnosePod(&p)}
		s.Reason = cmp.Or(s.Reason, string(p.Status.Phase))
		all = append(all, s)
	}
	return all, err
}

// IsPodReady reports whether a pod is ready, and is not being deleted.
func IsPodReady(p *corev1.Pod) bool { return p.DeletionTimestamp == nil && podutils.IsPodReady(p) }

// IsPodFinished reports whether no container of a pod will run again.
func IsPodFinished(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
}
