package controllers

import (
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/kubernetes/scheme"
	clientcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
)

func TestARepeatedEventKeepsItsAdvice(t *testing.T) {
	client := fake.NewClientset()
	broadcaster := record.NewBroadcaster(record.WithContext(t.Context()))
	defer broadcaster.Shutdown()
	broadcaster.StartRecordingToSink(&clientcorev1.EventSinkImpl{Interface: claimHintClient{client}.CoreV1().Events("")})
	recorder := broadcaster.NewRecorder(scheme.Scheme, corev1.EventSource{})
	claim := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "c"}}
	for range 3 {
		recorder.Event(claim, corev1.EventTypeNormal, "WaitForFirstConsumer", `waiting for "it"`)
	}
	var got []corev1.Event
	for deadline := time.Now().Add(time.Minute); len(got) == 0 || got[0].Count < 3; time.Sleep(time.Millisecond) {
		list, err := client.CoreV1().Events("ns").List(t.Context(), metav1.ListOptions{})
		if err != nil || time.Now().After(deadline) {
			t.Fatalf("%v, %v", list.Items, err)
		}
		got = list.Items
	}
	if len(got) != 1 || !strings.HasPrefix(got[0].Message, `waiting for "it"; create a pod`) {
		t.Errorf("recorded %v", got)
	}
}
