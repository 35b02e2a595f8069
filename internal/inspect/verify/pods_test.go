package verify

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
)

func TestPodsAreRestricted(t *testing.T) {
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	if err != nil {
		t.Fatal(err)
	}
	pod := newPod("client-0", "n1", image{name: "agent"})
	level := api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}
	if r := policy.AggregateCheckResults(evaluator.EvaluatePod(level, &pod.ObjectMeta, &pod.Spec)); !r.Allowed {
		t.Error(r.ForbiddenDetail())
	}
}

func TestAPodThatCannotStartSaysWhy(t *testing.T) {
	waiting := func(reason string) corev1.ContainerState {
		return corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: "details"}}
	}
	ended := func(code int32) corev1.ContainerState {
		return corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: code, Message: "port in use\n"}}
	}
	for want, status := range map[string]corev1.ContainerStatus{
		"":                        {State: waiting("ContainerCreating")},
		"(ErrImagePull): details": {State: waiting("ErrImagePull")},
		"code 2: port in use":     {State: waiting("CrashLoopBackOff"), LastTerminationState: ended(2)},
		"code 1: port in use":     {State: ended(1)},
	} {
		pod := newPod("client-0", "n1", image{name: "agent:1"})
		pod.Status.ContainerStatuses = []corev1.ContainerStatus{status}
		if got := stuckReason(pod); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
