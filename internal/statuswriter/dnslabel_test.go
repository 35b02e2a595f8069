package statuswriter

import (
	"errors"
	"log/slog"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
)

func TestADNSPodTakesTheQueriesThatNoOtherProgramTakes(t *testing.T) {
	for name, c := range map[string]struct {
		program                    string // of the pod that has the label
		phase                      corev1.PodPhase
		besideBroken               bool // a CoreDNS that is not ready
		refused, labelled, unready bool
	}{
		"before the switch":                       {program: "coredns"},
		"CoreDNS has not started yet":             {program: "coredns", phase: corev1.PodPending},
		"an evicted CoreDNS is left":              {program: "coredns", phase: corev1.PodFailed, labelled: true},
		"the template has lost the label":         {program: "minato-dns", labelled: true},
		"the same, and the label is refused":      {program: "minato-dns", refused: true, unready: true},
		"the same, beside a broken CoreDNS":       {program: "minato-dns", besideBroken: true, labelled: true},
		"installed again":                         {labelled: true},
		"nobody serves, and the label is refused": {refused: true},
	} {
		client := fake.NewClientset(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "new"}})
		pods := client.CoreV1().Pods("kube-system")
		if c.program != "" {
			_ = client.Tracker().Add(&corev1.Pod{Status: corev1.PodStatus{Phase: c.phase}, ObjectMeta: metav1.ObjectMeta{
				Namespace: "kube-system", Name: "old",
				Labels: map[string]string{"k8s-app": "kube-dns", "app.kubernetes.io/name": c.program}}})
		}
		if c.besideBroken {
			_ = client.Tracker().Add(&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "coredns",
				Labels: map[string]string{"k8s-app": "kube-dns"}}})
		}
		client.PrependReactor("patch", "pods", func(clienttesting.Action) (bool, runtime.Object, error) {
			return c.refused, nil, errors.New("refused")
		})
		err := API{Client: client, Log: slog.New(slog.DiscardHandler)}.EnsureDNSPodLabel(t.Context(), "new")
		pod, _ := pods.Get(t.Context(), "new", metav1.GetOptions{})
		if labelled := pod.Labels["k8s-app"] == "kube-dns"; labelled != c.labelled || (err != nil) != c.unready {
			t.Errorf("%s: labelled: %t; error: %v", name, labelled, err)
		}
	}
}
