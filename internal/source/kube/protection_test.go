package kube

import (
	"context"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/model"
	"minato/internal/source"
)

func TestACanceledWatchStoresNothing(t *testing.T) {
	inputs := source.DefaultInputs()
	isGatewayConfigMaps := func(in source.Input) bool { return in.IsOneOf(source.ConfigMapKind) && in.DiffRefs != nil }
	slices.Reverse(inputs) // the Inputs for Gateways are the last ones
	in := inputs[slices.IndexFunc(inputs, isGatewayConfigMaps)]

	configMap := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "p"}}
	w := watcher{WithDynamicClient(fake.NewClientset(configMap), nil), newEditQueue(), time.Minute}
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		w.watchByName(ctx, in, model.NameOf(configMap))
	}()

	<-w.queue.wakeUnthrottled
	cancel()
	<-stopped

	source.NewBuilder().Update(func(b *source.Batch) {
		for _, edit := range w.queue.drain() {
			edit(b)
		}
		if stored := b.GatewayConfigMaps.Sorted(); len(stored) > 0 {
			t.Errorf("%s is stored", stored[0].Name)
		}
	})
}
