//go:build linux

package kubelet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
)

// writing runs a statusWriter on a fake API whose patches answer by patch, nil for as usual.
func writing(t *testing.T, pod *v1.Pod, patch func(n int) error,
	test func(w *statusWriter, client *fake.Clientset, patches func() int)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		client := fake.NewClientset(pod)
		var mu sync.Mutex
		n := 0
		client.PrependReactor("patch", "pods", func(clienttesting.Action) (bool, runtime.Object, error) {
			mu.Lock()
			defer mu.Unlock()
			n++
			err := patch(n)
			return err != nil, nil, err
		})
		w := newStatusWriter(client, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { w.run(ctx) })
		test(w, client, func() int { mu.Lock(); defer mu.Unlock(); return n })
		cancel()
		running.Wait()
	})
}

func always(err error) func(int) error { return func(int) error { return err } }

func phaseOf(t *testing.T, client *fake.Clientset) v1.PodPhase {
	t.Helper()
	pod, err := client.CoreV1().Pods("ns").Get(context.Background(), "p", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return pod.Status.Phase
}

func TestOnlyTheNewestStatusIsWrittenAndAnEqualOneIsNot(t *testing.T) {
	pod := specified("a", v1.RestartPolicyAlways)
	writing(t, pod, always(nil), func(w *statusWriter, client *fake.Clientset, patches func() int) {
		for _, phase := range []v1.PodPhase{v1.PodPending, v1.PodRunning, v1.PodSucceeded} {
			w.setStatus(pod, pod.UID, v1.PodStatus{Phase: phase})
		}
		synctest.Wait()
		if got := phaseOf(t, client); got != v1.PodSucceeded {
			t.Errorf("phase %s", got)
		}
		before := patches()
		w.setStatus(pod, pod.UID, v1.PodStatus{Phase: v1.PodSucceeded})
		synctest.Wait()
		if before > 2 || patches() != before {
			t.Errorf("%d patches, then %d", before, patches())
		}
	})
}

func TestAnOutageOfTheAPIIsWaitedFor(t *testing.T) {
	pod := specified("a", v1.RestartPolicyAlways)
	outage := func(n int) error {
		if n <= 5 {
			return errors.New("connection refused")
		}
		return nil
	}
	writing(t, pod, outage, func(w *statusWriter, client *fake.Clientset, _ func() int) {
		w.setStatus(pod, pod.UID, v1.PodStatus{Phase: v1.PodRunning})
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := w.waitWritten(ctx, pod.UID); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("flush in an outage: %v", err)
		}
		if err := w.waitWritten(context.Background(), pod.UID); err != nil {
			t.Error(err)
		}
		if got := phaseOf(t, client); got != v1.PodRunning {
			t.Errorf("phase %s", got)
		}
	})
}

func TestTheStatusOfAPodThatIsGoneIsDropped(t *testing.T) {
	pods := schema.GroupResource{Resource: "pods"}
	for name, err := range map[string]error{
		"deleted":             apierrors.NewNotFound(pods, "p"),
		"another of the name": apierrors.NewConflict(pods, "p", errors.New("UID")),
	} {
		t.Run(name, func(t *testing.T) {
			pod := specified("a", v1.RestartPolicyAlways)
			writing(t, pod, always(err), func(w *statusWriter, _ *fake.Clientset, patches func() int) {
				w.setStatus(pod, pod.UID, v1.PodStatus{Phase: v1.PodRunning})
				if err := w.waitWritten(context.Background(), pod.UID); err != nil {
					t.Error(err)
				}
				synctest.Sleep(time.Minute)
				if patches() != 1 {
					t.Errorf("%d tries", patches())
				}
			})
		})
	}
}

func TestConditionsOfOthersStay(t *testing.T) {
	pod := specified("a", v1.RestartPolicyAlways)
	pod.Status.Conditions = []v1.PodCondition{{Type: "gate", Status: v1.ConditionTrue}}
	writing(t, pod, always(nil), func(w *statusWriter, client *fake.Clientset, _ func() int) {
		s := v1.PodStatus{Phase: v1.PodRunning,
			Conditions: []v1.PodCondition{{Type: "gate", Status: v1.ConditionTrue},
				{Type: v1.PodReady, Status: v1.ConditionTrue}}}
		w.setStatus(pod, pod.UID, s)
		synctest.Wait()
		got, err := client.CoreV1().Pods("ns").Get(context.Background(), "p", metav1.GetOptions{})
		if err != nil || len(got.Status.Conditions) != 2 {
			t.Errorf("conditions %+v, %v", got.Status.Conditions, err)
		}
	})
}

func TestWhatOthersSetOfOursIsSetBack(t *testing.T) {
	pod := specified("a", v1.RestartPolicyAlways)
	pod.ResourceVersion = "7"
	writing(t, pod, always(nil), func(w *statusWriter, client *fake.Clientset, _ func() int) {
		ready := v1.PodStatus{Conditions: []v1.PodCondition{{Type: v1.PodReady, Status: v1.ConditionTrue}}}
		w.setStatus(pod, pod.UID, ready)
		synctest.Wait()
		marked, err := client.CoreV1().Pods("ns").Get(context.Background(), "p", metav1.GetOptions{})
		if err != nil || len(marked.Status.Conditions) != 1 {
			t.Fatal(marked.Status, err)
		}
		// as of a node that was not heard of
		marked.ResourceVersion, marked.Status.Conditions[0].Status = "8", v1.ConditionFalse
		if _, err := client.CoreV1().Pods("ns").UpdateStatus(context.Background(), marked,
			metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		w.setStatus(marked, marked.UID, ready)
		synctest.Wait()
		if got, err := client.CoreV1().Pods("ns").Get(context.Background(), "p", metav1.GetOptions{}); err != nil ||
			got.Status.Conditions[0].Status != v1.ConditionTrue {
			t.Errorf("conditions %+v, %v", got.Status.Conditions, err)
		}
	})
}

// contestedPod is a pod as an API server keeps it: every change is a new version, and answers and watches are late.
type contestedPod struct {
	mu       sync.Mutex
	pod      *v1.Pod
	versions chan *v1.Pod // as a watch shows them
}

func (c *contestedPod) change(change func(*v1.Pod)) *v1.Pod {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.pod.DeepCopy()
	if change(next); !apiequality.Semantic.DeepEqual(next, c.pod) {
		next.ResourceVersion = fmt.Sprint(resourceVersion(c.pod) + 1)
		c.pod = next
		c.versions <- next
	}
	return c.pod
}

func (c *contestedPod) setReady(ready v1.ConditionStatus) {
	c.change(func(p *v1.Pod) { p.Status.Conditions[0].Status = ready })
}

// The node controller marks pods of a node as not ready when the machine was suspended. Its writes, the kubelet's,
// their answers and the watch may come in any order.
func TestTheNodeControllerDoesNotHaveTheLastWord(t *testing.T) {
	for seed := range uint64(300) {
		synctest.Test(t, func(t *testing.T) {
			random := func(goroutine uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, goroutine)) }
			controller, writer, worker := random(0), random(1), random(2)
			moment := func(r *rand.Rand) { time.Sleep(time.Duration(r.IntN(20)) * time.Millisecond) }
			pod := specified("a", v1.RestartPolicyAlways)
			pod.ResourceVersion = "7"
			pod.Status.Conditions = []v1.PodCondition{{Type: v1.PodReady, Status: v1.ConditionTrue},
				{Type: "gate", Status: v1.ConditionTrue}}
			api := &contestedPod{pod: pod, versions: make(chan *v1.Pod, 100)}
			client := fake.NewClientset()
			client.PrependReactor("patch", "pods", func(a clienttesting.Action) (bool, runtime.Object, error) {
				moment(writer)
				answer := api.change(func(p *v1.Pod) {
					before, _ := json.Marshal(p)
					after, err := strategicpatch.StrategicMergePatch(before, a.(clienttesting.PatchAction).GetPatch(), v1.Pod{})
					*p = v1.Pod{}
					if err := errors.Join(err, json.Unmarshal(after, p)); err != nil {
						t.Error(err)
					}
				})
				moment(writer)
				return true, answer, nil
			})
			w := newStatusWriter(client, slog.New(slog.DiscardHandler))
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			running.Go(func() { w.run(ctx) })
			running.Go(func() { // the pod's worker
				for {
					select {
					case <-ctx.Done():
						return
					case shown := <-api.versions:
						moment(worker)
						status := *shown.Status.DeepCopy()
						status.Phase = v1.PodRunning
						status.Conditions[0].Status = v1.ConditionTrue
						w.setStatus(shown, shown.UID, status)
					}
				}
			})
			for range 1 + controller.IntN(3) {
				api.setReady(v1.ConditionFalse)
				moment(controller)
			}
			synctest.Sleep(time.Second)
			if s := api.pod.Status; s.Phase != v1.PodRunning || s.Conditions[0].Status != v1.ConditionTrue ||
				len(s.Conditions) != 2 {
				t.Errorf("seed %d: %+v", seed, s)
			}
			cancel()
			running.Wait()
		})
	}
}

func TestAStatusThatTheAPIRefusesDoesNotHoldUpOthers(t *testing.T) {
	pod, bad := specified("a", v1.RestartPolicyAlways), specified("a", v1.RestartPolicyAlways)
	bad.Name, bad.UID = "bad", "bad"
	invalid := func(n int) error {
		if n == 1 {
			return apierrors.NewInvalid(schema.GroupKind{Kind: "Pod"}, "bad", nil)
		}
		return nil
	}
	writing(t, pod, invalid, func(w *statusWriter, client *fake.Clientset, patches func() int) {
		began := time.Now()
		w.setStatus(bad, bad.UID, v1.PodStatus{Phase: v1.PodRunning})
		synctest.Wait() // so that this is the first patch
		w.setStatus(pod, pod.UID, v1.PodStatus{Phase: v1.PodRunning})
		for _, p := range []*v1.Pod{bad, pod} {
			if err := w.waitWritten(context.Background(), p.UID); err != nil {
				t.Error(err)
			}
		}
		if took := time.Since(began); took > 0 || phaseOf(t, client) != v1.PodRunning {
			t.Errorf("phase %s after %v", phaseOf(t, client), took)
		}
	})
}

func TestTimesThatOnlyDifferInFractionsOfASecondAreNotWritten(t *testing.T) {
	pod := specified("a", v1.RestartPolicyAlways)
	at := metav1.NewTime(time.Date(2026, 1, 1, 0, 0, 0, 5, time.UTC))
	writing(t, pod, always(nil), func(w *statusWriter, _ *fake.Clientset, patches func() int) {
		for range 3 {
			w.setStatus(pod, pod.UID, v1.PodStatus{StartTime: &at})
			synctest.Wait()
		}
		if patches() != 1 {
			t.Errorf("%d patches", patches())
		}
	})
}
