package kube

import (
	"bytes"
	"context"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apiruntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
)

var (
	portName = "http"
	port     = int32(8080)

	web = &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
		Spec:       corev1.ServiceSpec{ClusterIP: "10.96.0.20", Ports: []corev1.ServicePort{{Name: "http", Port: 80}}},
	}
	db = &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "db"},
		Spec:       corev1.ServiceSpec{ClusterIP: "None"},
	}
	webSlice = &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web-1",
			Labels: map[string]string{discoveryv1.LabelServiceName: "web"}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: &portName, Port: &port}},
		Endpoints:   []discoveryv1.Endpoint{{Addresses: []string{"10.244.1.5"}}},
	}
	node1     = &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}, Spec: corev1.NodeSpec{PodCIDR: "10.244.1.0/24"}}
	namespace = &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "default"}}
)

// start runs the source until the test ends. The test fails if the source does not stop then.
func start(t *testing.T, client *fake.Clientset, prepare ...func(*source.Batch)) *source.Builder {
	t.Helper()
	b := source.NewBuilder()
	for _, p := range prepare {
		b.Update(p)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Run(ctx, client, b, WatchAll) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Run ended with %v", err)
			}
		case <-time.After(time.Minute):
			buf := make([]byte, 1<<20)
			t.Errorf("Run did not end:\n%s", buf[:runtime.Stack(buf, true)])
		}
	})
	return b
}

// eventually waits for a snapshot for which is returns true.
func eventually(t *testing.T, b *source.Builder, what string, is func(*model.Snapshot) bool) {
	t.Helper()
	changed, cancel := b.Subscribe()
	defer cancel()
	deadline := time.After(time.Minute)
	for !is(b.Current()) {
		select {
		case <-changed:
		case <-deadline:
			var text bytes.Buffer
			b.Current().WriteText(&text)
			t.Fatalf("never came: %s; complete %t\n%s", what, b.Current().Complete, &text)
		}
	}
}

func backends(s *model.Snapshot, name string) int {
	svc := s.Service(model.ServiceName{Namespace: "default", Name: name})
	if svc == nil {
		return -1
	}
	n := 0
	for range svc.AllBackends() {
		n++
	}
	return n
}

func TestRunFollowsTheAPI(t *testing.T) {
	client := fake.NewClientset(web, db, webSlice, node1, namespace)
	watches := make(chan string, 100) // by resource
	client.PrependWatchReactor("*", func(a clienttesting.Action) (bool, watch.Interface, error) {
		w, err := client.Tracker().Watch(a.GetResource(), a.GetNamespace())
		watches <- a.GetResource().Resource
		return true, w, err
	})
	b := start(t, client)
	eventually(t, b, "what is there from the start", func(s *model.Snapshot) bool {
		return s.Complete && s.ServiceCount() == 2 && backends(s, "web") == 1 && s.NodeByName("node1") != nil &&
			s.HasNamespace("default")
	})
	// Unlike a server, the fake loses changes between a list and its watch.
	for changed := []string{"endpointslices", "services", "nodes", "namespaces"}; len(changed) > 0; {
		watched := <-watches
		changed = slices.DeleteFunc(changed, func(resource string) bool { return resource == watched })
	}

	more := webSlice.DeepCopy()
	more.Endpoints = append(more.Endpoints, discoveryv1.Endpoint{Addresses: []string{"10.244.1.6"}})
	if _, err := client.DiscoveryV1().EndpointSlices("default").Update(t.Context(), more,
		metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "one more endpoint", func(s *model.Snapshot) bool { return backends(s, "web") == 2 })

	unlabelled := more.DeepCopy()
	unlabelled.Labels = nil
	if _, err := client.DiscoveryV1().EndpointSlices("default").Update(t.Context(), unlabelled,
		metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "a slice that is nobody's any more", func(s *model.Snapshot) bool { return backends(s, "web") == 0 })

	if err := client.CoreV1().Services("default").Delete(t.Context(), "web", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := client.CoreV1().Nodes().Delete(t.Context(), "node1", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := client.CoreV1().Namespaces().Delete(t.Context(), "default", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "deletions", func(s *model.Snapshot) bool {
		return s.ServiceCount() == 1 && s.NodeByName("node1") == nil && !s.HasNamespace("default")
	})
}

func TestWhatIsKnownStaysWhileTheWatchIsBroken(t *testing.T) {
	client := fake.NewClientset(web, db, webSlice, node1, namespace)
	var broken atomic.Bool
	services := make(chan *watch.FakeWatcher, 10)
	client.PrependWatchReactor("services", func(clienttesting.Action) (bool, watch.Interface, error) {
		w := watch.NewFake()
		services <- w
		return true, w, nil
	})
	client.PrependReactor("list", "services", func(clienttesting.Action) (bool, apiruntime.Object, error) {
		if broken.Load() {
			return true, nil, context.DeadlineExceeded
		}
		return false, nil, nil
	})
	b := start(t, client)
	// The other initial lists must not be mistaken for a change that came through the broken watch.
	eventually(t, b, "the first lists",
		func(s *model.Snapshot) bool {
			return s.ServiceCount() == 2 && s.Complete && s.IngressesSynced && s.DNSSynced && s.LoadBalancing != nil
		})
	before := b.Current()

	// The watch is lost, a Service is deleted meanwhile, and the server no longer has the last version that was seen.
	broken.Store(true)
	if err := client.Tracker().Delete(corev1.SchemeGroupVersion.WithResource("services"), "default", "web"); err != nil {
		t.Fatal(err)
	}
	(<-services).Error(&metav1.Status{Status: metav1.StatusFailure, Code: http.StatusGone,
		Reason: metav1.StatusReasonExpired})
	if b.Current() != before {
		t.Error("a broken watch changed the snapshot")
	}
	broken.Store(false)
	eventually(t, b, "the Service that went while nobody watched", func(s *model.Snapshot) bool {
		return s.ServiceCount() == 1
	})
	if b.Current().Service(model.ServiceName{Namespace: "default", Name: "db"}) != before.Service(
		model.ServiceName{Namespace: "default", Name: "db"}) {
		t.Error("a new list of the same Service made another pointer")
	}
}

// TestEndpointsAreInTimeAfterManyChanges lets endpoints and Services change a hundred times a second.
func TestEndpointsAreInTimeAfterManyChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newEditQueue()
		go q.applyEdits(t.Context(), source.NewBuilder())
		nothing := func(*source.Batch) {}
		for range 3000 {
			q.push(true, nothing)
			synctest.Sleep(time.Millisecond)
			q.push(false, nothing)
			synctest.Sleep(9 * time.Millisecond)
		}
		last, applied := time.Now(), make(chan struct{})
		q.push(true, func(*source.Batch) { close(applied) })
		<-applied
		if late := time.Since(last); late > time.Second/throttledBatchRate {
			t.Errorf("the last change was applied after %s", late)
		}
	})
}

func TestStreamedListsAreConvertedOneByOne(t *testing.T) {
	q := newEditQueue()
	in, _ := source.LookupInput(discoveryv1.SchemeGroupVersion.WithKind("EndpointSlice"))
	s := newReflectorStore(q, in)
	one, err := s.Transformer()(webSlice)
	if err != nil {
		t.Fatal(err)
	}
	if _, ok := one.(source.Conversion[*source.SliceObject]); !ok {
		t.Fatalf("the API object is kept: %T", one)
	}
	foreign := webSlice.DeepCopy()
	foreign.Labels = nil
	other, err := s.Transformer()(foreign)
	if err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	b.Update(func(batch *source.Batch) {
		batch.Services.Replace([]*source.ServiceObject{source.ConvertService(web)})
		batch.Nodes.Replace(nil)
		batch.Namespaces.Replace(nil)
	})
	if err := s.Replace([]any{one, other}, "7"); err != nil {
		t.Fatal(err)
	}
	b.Update(func(batch *source.Batch) {
		for _, edit := range q.drain() {
			edit(batch)
		}
	})
	if !b.Current().Complete || backends(b.Current(), "web") != 1 {
		t.Errorf("complete %t, %d backends", b.Current().Complete, backends(b.Current(), "web"))
	}
	for _, call := range []func() error{
		func() error { return s.Add(web) },
		func() error { return s.Delete(web) },
		func() error { return s.Replace([]any{web}, "8") },
		func() error { _, err := s.Transformer()(web); return err },
	} {
		if err := call(); err == nil || !strings.Contains(err.Error(), "Service") {
			t.Errorf("a wrong type gave %v", err)
		}
	}
}

func TestEditsThatComeTogetherAreOneRevision(t *testing.T) {
	q := newEditQueue()
	b := source.NewBuilder()
	for i := range 100 {
		q.push(false, func(batch *source.Batch) { batch.Namespaces.Set(source.Namespace{Name: strings.Repeat("x", i+1)}) })
	}
	q.push(false, func(batch *source.Batch) {
		batch.Services.Replace(nil)
		batch.EndpointSlices.Replace(nil)
		batch.Nodes.Replace(nil)
		batch.Namespaces.Replace([]source.Namespace{{Name: "one"}, {Name: "two"}})
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); q.applyEdits(ctx, b) }()
	eventually(t, b, "a complete snapshot", func(s *model.Snapshot) bool { return s.Complete })
	before := b.Current().Revision
	q.push(false, func(*source.Batch) { // these come while the Builder works
		for i := range 100 {
			q.push(false, func(batch *source.Batch) { batch.Namespaces.Set(source.Namespace{Name: strings.Repeat("x", i+1)}) })
		}
	})
	eventually(t, b, "the last namespace",
		func(s *model.Snapshot) bool { return s.HasNamespace(strings.Repeat("x", 100)) })
	if n := b.Current().Revision - before; n != 1 {
		t.Errorf("100 edits made %d revisions", n)
	}
	cancel()
	<-done
}

func TestOnlyTheConfigMapsAndPodsThatMatterAreAskedFor(t *testing.T) {
	client := fake.NewClientset(namespace)
	b := start(t, client)
	eventually(t, b, "pools and the DNS configuration",
		func(s *model.Snapshot) bool { return s.LoadBalancing != nil && s.DNSSynced })
	asked := map[string]bool{}
	for _, a := range client.Actions() {
		if l, ok := a.(clienttesting.ListAction); ok {
			r := l.GetListRestrictions()
			asked[l.GetResource().Resource+" of "+l.GetNamespace()+" "+r.Fields.String()+r.Labels.String()] = true
		}
	}
	for _, want := range []string{"configmaps of metallb-system metadata.name=config",
		"configmaps of kube-system metadata.name=coredns", "configmaps of kube-system metadata.name=coredns-custom",
		"pods of metallb-system "} {
		if !asked[want] {
			t.Errorf("not asked for %s, but for %v", want, asked)
		}
	}
	for what := range asked {
		if strings.HasPrefix(what, "pods") && what != "pods of metallb-system " {
			t.Errorf("asked for %s", what)
		}
	}
}

func TestInASharedNamespaceOnlyThePodsOfMetalLBAreAskedFor(t *testing.T) {
	client := fake.NewClientset(namespace, &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "config"},
		Data:       map[string]string{"config": "address-pools: [{name: lan, protocol: layer2, addresses: [192.0.2.0/24]}]"}})
	b := start(t, client, func(b *source.Batch) { b.LoadBalancing.PoolNamespace = "kube-system" })
	eventually(t, b, "the pool", func(s *model.Snapshot) bool { return s.LoadBalancing.PoolByName("lan") != nil })
	var asked []string
	for _, a := range client.Actions() {
		if l, ok := a.(clienttesting.ListAction); ok && l.GetResource().Resource == "pods" {
			asked = append(asked, l.GetNamespace()+" "+l.GetListRestrictions().Labels.String())
		}
	}
	slices.Sort(asked)
	if got := strings.Join(asked, ", "); got != "kube-system app.kubernetes.io/name=metallb, kube-system app=metallb" {
		t.Errorf("asked for the pods of %s", got)
	}
}

func TestPoolsFollowTheirConfigMap(t *testing.T) {
	client := fake.NewClientset(namespace)
	b := start(t, client)
	eventually(t, b, "no pools", func(s *model.Snapshot) bool {
		return s.LoadBalancing != nil &&
			len(s.LoadBalancing.Pools) == 0
	})
	m := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
		Data:       map[string]string{"config": "address-pools: [{name: lan, protocol: layer2, addresses: [192.0.2.0/24]}]"},
	}
	// Unlike a server, the fake loses changes between a list and its watch: write until the change is seen.
	for n := 0; b.Current().LoadBalancing.PoolByName("lan") == nil; n++ {
		if n > 6000 {
			t.Fatal("never came: the pool")
		}
		client.CoreV1().ConfigMaps(m.Namespace).Delete(t.Context(), m.Name, metav1.DeleteOptions{})
		if _, err := client.CoreV1().ConfigMaps(m.Namespace).Create(t.Context(), m, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
	}
	if err := client.CoreV1().ConfigMaps(m.Namespace).Delete(t.Context(), m.Name, metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	eventually(t, b, "no pools again", func(s *model.Snapshot) bool { return len(s.LoadBalancing.Pools) == 0 })
}

func TestEndpointsThatChangeAllTheTimeAreCollected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newEditQueue()
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { q.applyEdits(ctx, source.NewBuilder()); close(ended) }()
		begun := time.Now()
		times := map[time.Time]int{} // of the batches: how many edits each had
		edit := func(*source.Batch) { times[time.Now()]++ }
		sent := make(chan struct{}, 2*throttledBatchBurst) // by the API server, which does not wait for the reader
		go func() {
			for range sent {
				q.push(true, edit)
			}
		}()
		for range 2 * throttledBatchBurst {
			sent <- struct{}{}
			synctest.Sleep(10 * time.Millisecond)
		}
		synctest.Wait()
		if waited := times[begun.Add(time.Second)]; waited != 1 {
			t.Errorf("one of the first changes waited: a batch had %d", waited)
		}
		clear(times)
		for range 100 {
			sent <- struct{}{}
			synctest.Sleep(10 * time.Millisecond)
		}
		if synctest.Wait(); len(times) < throttledBatchRate-1 || len(times) > throttledBatchRate+1 {
			t.Errorf("%d batches in a second, want about %d", len(times), throttledBatchRate)
		}
		q.push(false, edit)
		if synctest.Wait(); times[time.Now()] == 0 {
			t.Error("an edit that is not patient waited")
		}
		cancel()
		<-ended
		close(sent)
	})
}

// TestTheReaderKeepsUpWithManyChanges sends 5,000 changes a second, of which each takes 0.1 ms to read.
func TestTheReaderKeepsUpWithManyChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newEditQueue()
		go q.applyEdits(t.Context(), source.NewBuilder())
		sent := make(chan struct{}, 100_000)
		go func() {
			for range sent {
				time.Sleep(100 * time.Microsecond)
				q.push(true, func(*source.Batch) {})
			}
		}()
		for range cap(sent) {
			sent <- struct{}{}
			synctest.Sleep(200 * time.Microsecond)
		}
		if unread := len(sent); unread > 5000/throttledBatchRate {
			t.Errorf("%d changes are unread", unread)
		}
		close(sent)
	})
}
