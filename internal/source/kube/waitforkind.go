package kube

import (
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes"

	"minato/internal/sys/wake"
)

// WaitForKind blocks until the API serves a custom resource. After an error it waits briefly and returns, so callers
// can retry in a loop. client should come from NewClient.
func WaitForKind(ctx context.Context, client kubernetes.Interface, kind schema.GroupVersionResource) {
	l := &customResourceLister{client: DynamicClient(client), kind: kind, recheckInterval: defaultRecheckInterval}
	w, err := l.Watch(ctx, metav1.ListOptions{})
	if err != nil {
		_ = wake.Sleep(ctx, defaultRecheckInterval) // the caller checks whether ctx is canceled
		return
	}
	w.Stop()
}
