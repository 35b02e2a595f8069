package kube

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/cache"
)

// apiState is the content of an API with one Service.
type apiState struct {
	version int
	service string
	err     error // for all requests
	lags    bool  // so much that consistent reads fail
}

// versionedAPI is a lister that, like kube-apiserver, accepts a watch from any version.
type versionedAPI struct {
	mu sync.Mutex
	apiState
	open          watch.Interface
	lists, probes int
}

func (a *versionedAPI) restart(s apiState) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.apiState = s
	a.open.Stop()
}

func (a *versionedAPI) List(_ context.Context, o metav1.ListOptions) (runtime.Object, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.list(o)
}

func (a *versionedAPI) list(o metav1.ListOptions) (*corev1.ServiceList, error) {
	if a.err != nil {
		return nil, a.err
	}
	if o.Limit == 1 {
		a.probes++
	} else {
		a.lists++
	}
	if wanted, _ := strconv.Atoi(o.ResourceVersion); wanted > a.version || a.lags {
		return nil, apierrors.NewTimeoutError("Too large resource version", 1)
	}
	return &corev1.ServiceList{ListMeta: metav1.ListMeta{ResourceVersion: strconv.Itoa(a.version)},
		Items: []corev1.Service{{ObjectMeta: metav1.ObjectMeta{Name: a.service}}}}, nil
}

func (a *versionedAPI) Watch(_ context.Context, o metav1.ListOptions) (watch.Interface, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err != nil {
		return nil, a.err
	}
	w := watch.NewRaceFreeFake()
	if o.SendInitialEvents != nil {
		all, err := a.list(o)
		if err != nil {
			return nil, err
		}
		w.Add(&all.Items[0])
		w.Action(watch.Bookmark, &corev1.Service{ObjectMeta: metav1.ObjectMeta{ResourceVersion: all.ResourceVersion,
			Annotations: map[string]string{metav1.InitialEventsAnnotationKey: "true"}}})
	}
	a.open = w
	time.AfterFunc(time.Duration(*o.TimeoutSeconds)*time.Second, w.Stop)
	return w, nil
}

func TestWatchesFollowARestoredEtcdWithinAMinute(t *testing.T) {
	first, restored := apiState{version: 900, service: "old"}, apiState{version: 500, service: "new"}
	down := apiState{err: syscall.ECONNREFUSED}
	for name, c := range map[string]struct {
		states []apiState // each for a minute
		lists  int
	}{
		"no break":                     {nil, 1},
		"a broken connection":          {[]apiState{first}, 1},
		"a server that lags":           {[]apiState{{version: 800, lags: true}, first}, 1},
		"a restore":                    {[]apiState{down, restored}, 2},
		"a restore without a refusal":  {[]apiState{restored}, 2},
		"a restore behind a proxy":     {[]apiState{{err: apierrors.NewServiceUnavailable("")}, restored}, 2},
		"a restore that has caught up": {[]apiState{down, {version: 950, service: "new"}}, 2},
	} {
		for streamed, client := range map[bool]kubernetes.Interface{false: fake.NewClientset(), true: nil} {
			t.Run(fmt.Sprint(name, ", streamed ", streamed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					api, store := &versionedAPI{apiState: first}, cache.NewStore(cache.MetaNamespaceKeyFunc)
					reflector := cache.NewReflectorWithOptions(newListWatch(client, api), &corev1.Service{}, store,
						cache.ReflectorOptions{Backoff: newWatchBackoff()})
					go runOptionalReflector(t.Context(), reflector, 0, nil) // its own loop pauses by the real clock
					synctest.Sleep(time.Minute)
					for _, s := range c.states {
						api.restart(s)
						synctest.Sleep(time.Minute)
					}
					got := store.ListKeys()
					synctest.Sleep(time.Hour)
					api.mu.Lock()
					defer api.mu.Unlock()
					if !slices.Equal(got, []string{api.service}) || api.lists != c.lists || c.states == nil && api.probes > 0 {
						t.Errorf("got %s after %d lists and %d probes, want %s after %d lists", got, api.lists, api.probes,
							api.service, c.lists)
					}
				})
			})
		}
	}
}
