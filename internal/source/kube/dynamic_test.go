package kube

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
)

func custom(kind, name string, spec map[string]any) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{"apiVersion": metallb.APIVersion, "kind": kind,
		"metadata": map[string]any{"namespace": metallb.PoolConfigNamespace, "name": name}, "spec": spec}}
}

func metalLBClient() *dynamicfake.FakeDynamicClient {
	lists := map[schema.GroupVersionResource]string{
		MetalLBResource("ipaddresspools"): "IPAddressPoolList", MetalLBResource("l2advertisements"): "L2AdvertisementList"}
	for _, k := range source.BGPKinds() {
		for _, version := range k.Versions {
			lists[k.GroupVersionResource(version)] = k.Name + "List"
		}
	}
	return dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists)
}

// watchQuickly is Run with short pauses, until the test ends.
func watchQuickly(t *testing.T, core *fake.Clientset, custom *dynamicfake.FakeDynamicClient, recheck time.Duration,
	kinds WatchOptions) *source.Builder {
	b, w := source.NewBuilder(), watcher{WithDynamicClient(core, custom), newEditQueue(), recheck}
	var running sync.WaitGroup
	running.Go(func() { w.run(t.Context(), b, kinds) })
	t.Cleanup(running.Wait)
	return b
}

// MetalLB's definitions may come after the agent, and go again. Without them there are no pools, and no errors.
func TestCustomPoolsComeAndGoWithTheirDefinitions(t *testing.T) {
	objects := map[string]*unstructured.Unstructured{
		"ipaddresspools":   custom("IPAddressPool", "lan", map[string]any{"addresses": []any{"192.0.2.0/24"}}),
		"l2advertisements": custom("L2Advertisement", "all", nil),
	}
	client := metalLBClient()
	var defined atomic.Bool
	ends := make(chan *watch.FakeWatcher, 100)
	notFound := apierrors.NewNotFound(schema.GroupResource{}, "")
	client.PrependReactor("list", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		return !defined.Load() || objects[a.GetResource().Resource] == nil, nil, notFound
	})
	client.PrependWatchReactor("*", func(a clienttesting.Action) (bool, watch.Interface, error) {
		if a.GetResource() == crdResource { // the account of an older installation
			return true, nil, apierrors.NewForbidden(crdResource.GroupResource(), "", errors.New("no right"))
		}
		if !defined.Load() || objects[a.GetResource().Resource] == nil {
			return true, nil, notFound
		}
		w := watch.NewFakeWithOptions(watch.FakeOptions{ChannelSize: 1})
		w.Add(objects[a.GetResource().Resource]) // as a server does if the watch has no resource version
		ends <- w
		return true, w, nil
	})
	b := watchQuickly(t, fake.NewClientset(namespace), client, time.Millisecond, WatchOptions{WatchLoadBalancing: true})
	eventually(t, b, "no pools", func(s *model.Snapshot) bool {
		return s.LoadBalancing != nil && len(s.LoadBalancing.Pools) == 0
	})
	defined.Store(true)
	eventually(t, b, "an announced pool", func(s *model.Snapshot) bool {
		p := s.LoadBalancing.PoolByName("lan")
		return p != nil && len(p.L2Advertisements) == 1
	})
	defined.Store(false)
	for len(ends) > 0 {
		(<-ends).Stop()
	}
	eventually(t, b, "no pools again", func(s *model.Snapshot) bool { return len(s.LoadBalancing.Pools) == 0 })
}

func TestAMissingKindCostsNoRequestsUntilItIsDefined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, definition := dynamicfake.NewSimpleDynamicClient(runtime.NewScheme()), watch.NewFake()
		var defined atomic.Bool
		client.PrependWatchReactor("*", func(a clienttesting.Action) (bool, watch.Interface, error) {
			if a.GetResource() == crdResource {
				return true, definition, nil
			}
			if defined.Load() {
				return true, watch.NewFake(), nil
			}
			return true, nil, apierrors.NewNotFound(schema.GroupResource{}, "")
		})
		found := make(chan error, 1)
		go func() {
			l := customResourceLister{client: client, kind: MetalLBResource("ipaddresspools"),
				recheckInterval: defaultRecheckInterval}
			_, err := l.Watch(t.Context(), metav1.ListOptions{})
			found <- err
		}()
		crd := func(version, established string) *unstructured.Unstructured {
			return &unstructured.Unstructured{Object: map[string]any{
				"spec":   map[string]any{"versions": []any{map[string]any{"name": version, "served": true}}},
				"status": map[string]any{"conditions": []any{map[string]any{"type": "Established", "status": established}}}}}
		}
		definition.Add(crd("v1beta1", "False"))
		definition.Modify(crd("v9", "True"))
		synctest.Sleep(time.Hour)
		if n := len(client.Actions()); n != 2 {
			t.Errorf("%d requests in an hour, want one for the kind and one for its definition", n)
		}
		defined.Store(true)
		definition.Modify(crd("v1beta1", "True"))
		began := time.Now()
		if err := <-found; err != nil || time.Since(began) > time.Second {
			t.Errorf("found after %s: %v", time.Since(began), err)
		}
	})
}
