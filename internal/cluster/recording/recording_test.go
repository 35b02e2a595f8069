package recording

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/record"
)

func TestRepeatedEventsAreCountedUntilTheirSourceWasQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, node := fake.NewSimpleClientset(), &v1.ObjectReference{Kind: "Node", Name: "node1"}
		sink := &typedcorev1.EventSinkImpl{Interface: client.CoreV1().Events("default")}
		broadcaster := record.NewBroadcaster(record.WithContext(t.Context()))
		recording := Forgetful(t.Context(), broadcaster).StartRecordingToSink(sink)
		events := broadcaster.NewRecorder(scheme.Scheme, v1.EventSource{})
		for _, pause := range []time.Duration{quietTime - 1, quietTime - 1, quietTime + 1, time.Second, time.Second} {
			events.Event(node, v1.EventTypeNormal, "Reason", "text")
			time.Sleep(pause)
		}
		recording.Stop()
		synctest.Wait()
		events.Event(node, v1.EventTypeNormal, "TooLate", "text")
		synctest.Wait()
		list, err := client.CoreV1().Events("default").List(t.Context(), metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		var counts []int32
		for _, e := range list.Items {
			counts = append(counts, e.Count)
		}
		if slices.Sort(counts); !slices.Equal(counts, []int32{2, 3}) {
			t.Errorf("the Events have the counts %v, want 3 before the quiet time and 2 after it", counts)
		}
	})
}
