package kube

import (
	"context"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes"

	"minato/internal/sys/wake"
)

// WaitForKind returns when the API has a kind of custom resources, or a while after an error. The client should come
// from Client.
func WaitForKind(ctx context.Context, client kubernetes.Interface, kind schema.GroupVersionResource) {
	l := &customResourceLister{client: DynamicClient(client), kind: kind, recheckInterval: defaultRecheckInterval}
	if w, err := l.Watch(ctx, metav1.ListOptions{}); err == nil {
		w.Stop()
	} else {
		_ = wake.Sleep(ctx, defaultRecheckInterval) // the caller sees whether ctx has ended
	}
}
