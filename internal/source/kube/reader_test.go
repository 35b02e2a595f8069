package kube

import (
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/source"
)

func TestListsAreReadPageByPage(t *testing.T) {
	var pages atomic.Int32
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pages.Add(1)
		query := r.URL.Query()
		if query.Get("limit") == "" || query.Get("labelSelector") != "app=web" {
			t.Errorf("the request is %s", r.URL)
		}
		at := cmp.Or(query.Get("continue"), "a")
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"metadata": {"continue": %q}, "items": [{"metadata": {"name": %q}}]}`,
			map[string]string{"a": "b", "b": "c"}[at], at)
	}))
	defer api.Close()
	got, r := "", NewReader(kubernetes.NewForConfigOrDie(&rest.Config{Host: api.URL}))
	err := r.Each(t.Context(), source.PodKind, source.Query{Labels: "app=web"}, func(o source.Object) {
		got += fmt.Sprint(o.(*corev1.Pod).Name, pages.Load())
	})
	if err != nil || got != "a1b2c3" {
		t.Errorf("got %q, %v; want each pod before the next page is requested", got, err)
	}
}
