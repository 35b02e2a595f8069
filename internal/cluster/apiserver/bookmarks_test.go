package apiserver_test

import (
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"minato/test/kit/apiservertest"
)

func TestAKindWithoutACacheHasBookmarksForThoseWhoAsk(t *testing.T) {
	core := apiservertest.Client(t, apiservertest.Start(t, t.TempDir())).CoreV1()
	templates := core.PodTemplates("default")
	if every := v3rpc.GetProgressReportInterval(); every > 2*time.Minute {
		t.Errorf("bookmarks come every %v, so their versions may expire", every)
	}
	v3rpc.SetProgressReportInterval(100 * time.Millisecond) // until the next store starts
	start := func(bookmarks bool) <-chan watch.Event {
		w, err := templates.Watch(t.Context(), metav1.ListOptions{AllowWatchBookmarks: bookmarks, ResourceVersion: "1",
			TimeoutSeconds: new(int64(60))})
		if err != nil {
			t.Fatal(err)
		}
		return w.ResultChan()
	}
	plain, asking := start(false), start(true)
	for range 3 {
		if e := <-asking; e.Type != watch.Bookmark {
			t.Fatalf("got %v, want a bookmark", e)
		}
	}
	if _, err := templates.Create(t.Context(), &corev1.PodTemplate{ObjectMeta: metav1.ObjectMeta{Name: "a"},
		Template: corev1.PodTemplateSpec{Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "a", Image: "a"}}}}},
		metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	if e := <-plain; e.Type != watch.Added {
		t.Errorf("a watch that has not asked got %v", e)
	}
}
