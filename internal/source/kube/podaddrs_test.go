package kube

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

func TestAnAddressCountsWhileAPodOfItsNamespaceHasIt(t *testing.T) {
	pod := func(name string, phase corev1.PodPhase, addr string) *corev1.Pod {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name},
			Status: corev1.PodStatus{Phase: phase, PodIPs: []corev1.PodIP{{IP: addr}, {IP: "fd00::1"}}}}
	}
	synctest.Test(t, func(t *testing.T) {
		client := fake.NewClientset(pod("a", corev1.PodRunning, "10.0.0.1"), pod("b", corev1.PodRunning, "10.0.0.2"))
		var addrs PodIPWatcher
		expect := func(when string, err error, want [3]bool) {
			t.Helper()
			synctest.Wait()
			got := [3]bool{addrs.HasPodIP("shop", "10.0.0.1"), addrs.HasPodIP("shop", "10.0.0.2"),
				addrs.HasPodIP("shop", "fd00::1")}
			if err != nil || got != want || addrs.HasPodIP("default", "10.0.0.1") {
				t.Errorf("%s: got %v (%v), want %v and nothing in another namespace", when, got, err, want)
			}
		}
		expect("before the list", nil, [3]bool{})
		go addrs.Run(t.Context(), client)
		expect("after the list", nil, [3]bool{true, true, true})
		pods := client.CoreV1().Pods("shop")
		expect("a is deleted", pods.Delete(t.Context(), "a", metav1.DeleteOptions{}), [3]bool{false, true, true})
		_, err := pods.Update(t.Context(), pod("b", corev1.PodRunning, "10.0.0.1"), metav1.UpdateOptions{})
		expect("b has another address", err, [3]bool{true, false, true})
		_, err = pods.Update(t.Context(), pod("b", corev1.PodSucceeded, "10.0.0.1"), metav1.UpdateOptions{})
		expect("b has ended", err, [3]bool{})
	})
}

// BenchmarkPodAddrs reports the live heap for each of 50,000 pods.
func BenchmarkPodAddrs(b *testing.B) {
	const pods = 50_000
	live := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	for range b.N {
		store, addr, before := podAddrsStore{new(PodIPWatcher)}, netip.MustParseAddr("10.128.0.0"), live()
		err := store.Replace(nil, "")
		for i := 0; i < pods && err == nil; i++ {
			addr = addr.Next()
			err = store.Add(&corev1.Pod{Status: corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: addr.String()}}},
				ObjectMeta: metav1.ObjectMeta{Namespace: fmt.Sprint("team-", i%100), Name: fmt.Sprint("checkout-7d9f8c6b5d-", i)}})
		}
		b.ReportMetric((live()-before)/pods, "B/pod")
		if !store.HasPodIP("team-99", addr.String()) {
			b.Fatalf("the last pod is missing (%v)", err)
		}
	}
}
