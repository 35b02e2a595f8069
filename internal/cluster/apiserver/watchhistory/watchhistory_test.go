package watchhistory

import (
	"context"
	"runtime"
	"strconv"
	"testing"
	"time"
	"weak"

	v1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kruntime "k8s.io/apimachinery/pkg/runtime"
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

func TestOldEventsAreFreedAndWatchesGoOn(t *testing.T) {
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
	defer c.Stop()
	h, err := New(c)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	watchFrom := func(version int) watch.Interface {
		w, err := c.Watch(t.Context(), "/maps", storage.ListOptions{ResourceVersion: strconv.Itoa(version),
			Recursive: true, Predicate: storage.Everything})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(w.Stop)
		return w
	}
	expect := func(w watch.Interface, from, to int) {
		t.Helper()
		for version := from; version <= to; version++ {
			object := (<-w.ResultChan()).Object
			if o, ok := object.(metav1.Object); !ok || o.GetResourceVersion() != strconv.Itoa(version) {
				t.Fatalf("got %v, want version %d", object, version)
			}
		}
	}
	open := watchFrom(1)
	change := func(from, to int) (first weak.Pointer[v1.ConfigMap]) {
		for version := from; version <= to; version++ {
			m := &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "m", ResourceVersion: strconv.Itoa(version)}}
			if version == from {
				first = weak.Make(m)
			}
			store.changes.Modify(m)
			expect(open, version, version)
		}
		return first
	}
	began := time.Now()
	change(2, 499)
	old := change(500, 1000)

	h.Trim(began)
	expect(watchFrom(1), 2, 1000)

	h.Trim(time.Now().Add(2 * cacher.DefaultEventFreshDuration))
	runtime.GC()
	if old.Value() != nil {
		t.Error("an old version is still in memory")
	}
	if got := (<-watchFrom(899).ResultChan()).Object; !apierrors.IsResourceExpired(apierrors.FromObject(got)) {
		t.Errorf("a watch that would miss an event got %v", got)
	}
	expect(watchFrom(900), 901, 1000)

	change(1001, 1500)
	expect(watchFrom(1000), 1001, 1500)
}
