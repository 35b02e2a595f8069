package watchhistory

import (
	"context"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
	"weak"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	kruntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/client-go/kubernetes/scheme"
)

// feed is an empty store at version 1, whose changes come from the test.
type feed struct {
	storage.Interface
	changes *watch.FakeWatcher
}

func (feed) EnableResourceSizeEstimation(storage.KeysFunc) error { return nil }
func (feed) RequestWatchProgress(context.Context) error          { return nil }
func (feed) CompactRevision() int64                              { return 0 }

func (feed) GetList(_ context.Context, _ string, _ storage.ListOptions, list kruntime.Object) error {
	list.(*v1.ConfigMapList).ResourceVersion = "1"
	return nil
}

func (f feed) Watch(_ context.Context, _ string, opts storage.ListOptions) (watch.Interface, error) {
	if opts.SendInitialEvents != nil {
		return nil, apierrors.NewBadRequest("list first")
	}
	return f.changes, nil
}

// fixture is a watch cache of ConfigMaps with one open watch.
type fixture struct {
	*History
	t     *testing.T
	store feed
	open  watch.Interface
}

func newFixture(t *testing.T) *fixture {
	store := feed{changes: watch.NewFake()}
	c, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage: store, Versioner: storage.APIObjectVersioner{}, EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		ResourcePrefix: "/maps", GetAttrsFunc: storage.DefaultClusterScopedAttr,
		KeyFunc:     func(o kruntime.Object) (string, error) { return "/maps/" + o.(*v1.ConfigMap).Name, nil },
		NewFunc:     func() kruntime.Object { return &v1.ConfigMap{} },
		NewListFunc: func() kruntime.Object { return &v1.ConfigMapList{} },
		Codec: scheme.Codecs.CodecForVersions(scheme.Codecs.LegacyCodec(v1.SchemeGroupVersion),
			scheme.Codecs.UniversalDeserializer(), v1.SchemeGroupVersion, v1.SchemeGroupVersion),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	h, err := New(c)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	f := &fixture{History: h, t: t, store: store}
	f.open = f.watchFrom(1)
	return f
}

func (f *fixture) watchFrom(version int) watch.Interface {
	w, err := f.cacher.Watch(f.t.Context(), "/maps", storage.ListOptions{ResourceVersion: strconv.Itoa(version),
		Recursive: true, Predicate: storage.Everything})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(w.Stop)
	return w
}

func (f *fixture) expect(w watch.Interface, from, to int) {
	f.t.Helper()
	for version := from; version <= to; version++ {
		object := (<-w.ResultChan()).Object
		if o, ok := object.(metav1.Object); !ok || o.GetResourceVersion() != strconv.Itoa(version) {
			f.t.Fatalf("got %.200v, want version %d", object, version)
		}
	}
}

func (f *fixture) expectExpired(version int) {
	f.t.Helper()
	if got := (<-f.watchFrom(version).ResultChan()).Object; !apierrors.IsResourceExpired(apierrors.FromObject(got)) {
		f.t.Errorf("a watch that would miss an event got %.200v", got)
	}
}

func (f *fixture) change(from, to int, content string) (first weak.Pointer[v1.ConfigMap]) {
	for version := from; version <= to; version++ {
		m := &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "m", ResourceVersion: strconv.Itoa(version)},
			Data: map[string]string{"content": content}}
		if version == from {
			first = weak.Make(m)
		}
		f.store.changes.Modify(m)
		f.expect(f.open, version, version)
	}
	return first
}

func TestOldEventsAreFreedAndWatchesGoOn(t *testing.T) {
	f := newFixture(t)
	began := time.Now()
	f.change(2, 499, "")
	old := f.change(500, 1000, "")

	f.Trim(began)
	f.limitSize()
	f.expect(f.watchFrom(1), 2, 1000)

	f.Trim(time.Now().Add(2 * cacher.DefaultEventFreshDuration))
	runtime.GC()
	if old.Value() != nil {
		t.Error("an old version is still in memory")
	}
	f.expectExpired(899)
	f.expect(f.watchFrom(900), 901, 1000)

	f.change(1001, 1500, "")
	f.limitSize()
	f.expect(f.watchFrom(1000), 1001, 1500)
}

func TestFreshEventsAreLimitedInBytes(t *testing.T) {
	f, changed := newFixture(t), make(chan struct{})
	go f.Run(t.Context(), changed)
	large := strings.Repeat("x", 1<<20) // so 31 events fit
	for _, last := range []int{200, 399} {
		old := f.change(last-198, last, large)
		changed <- struct{}{}
		err := wait.PollUntilContextTimeout(t.Context(), sizeCheckDelay, 30*time.Second, false,
			func(context.Context) (bool, error) { runtime.GC(); return old.Value() == nil, nil })
		if err != nil {
			t.Fatal("an old version is still in memory")
		}
		f.expectExpired(last - 32)
		late := f.watchFrom(last - 31)
		f.expect(late, last-30, last)
		late.Stop() // it would hold the next events
	}
}

func TestFreshEventsAreLimitedInNumber(t *testing.T) {
	f := newFixture(t)
	f.change(2, 1500, "small")
	f.limitSize()
	f.expectExpired(499)
	f.expect(f.watchFrom(500), 501, 1500)
}

func TestSizeOfBytesAndCustomResources(t *testing.T) {
	for _, o := range []kruntime.Object{
		&v1.Secret{Data: map[string][]byte{"key": make([]byte, 1<<20)}},
		&unstructured.Unstructured{Object: map[string]any{"spec": []any{nil, 1.5, strings.Repeat("x", 1<<20)}}},
	} {
		if size := sizeOf(reflect.ValueOf(o)); size>>12 != 1<<8 {
			t.Errorf("a %T of 1 MiB has %d bytes", o, size)
		}
	}
}
