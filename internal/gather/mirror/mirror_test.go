package mirror

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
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
	"minato/internal/source/kube"
)

var forbidden = apierrors.NewForbidden(schema.GroupResource{Resource: "pods"}, "", nil)

func pod(namespace, name, app, node string) *corev1.Pod {
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name,
		Labels: map[string]string{"app": app}}, Spec: corev1.PodSpec{NodeName: node}}
}

func cluster(t *testing.T) (*fake.Clientset, *Mirror) {
	api := fake.NewSimpleClientset(pod("shop", "web-2", "web", "node2"), pod("shop", "web-1", "web", "node1"),
		pod("shop", "cart", "cart", "node1"), pod("bank", "web-1", "web", "node1"))
	return api, NewFromClients(t.Context(), api, api)
}

// listed lists pods after all goroutines have come to rest.
func listed(t *testing.T, m *Mirror, namespace string, o metav1.ListOptions) string {
	t.Helper()
	defer synctest.Wait()
	synctest.Wait()
	var names []string
	q := source.Query{Namespace: namespace, Labels: o.LabelSelector, Fields: o.FieldSelector}
	if err := kube.ClientReader(m.Client()).Each(t.Context(), source.PodKind, q, func(p source.Object) {
		names = append(names, model.NameOf(p).String())
	}); err != nil {
		return "error " + string(apierrors.ReasonForError(err))
	}
	return strings.Join(names, " ")
}

func expect(t *testing.T, m *Mirror, namespace, want string) {
	t.Helper()
	if got := listed(t, m, namespace, metav1.ListOptions{}); got != want {
		t.Errorf("pods in %q: %q, want %q", namespace, got, want)
	}
}

func lists(api *fake.Clientset) int {
	return len(slices.DeleteFunc(api.Actions(), func(a clienttesting.Action) bool { return a.GetVerb() != "list" }))
}

func add(t *testing.T, api *fake.Clientset, p *corev1.Pod) {
	t.Helper()
	if err := api.Tracker().Add(p); err != nil {
		t.Fatal(err)
	}
}

func TestOneListAnswersAllSelectionsAndFollowsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api, m := cluster(t)
		for _, c := range []struct{ namespace, labels, fields, want string }{
			{"shop", "", "", "shop/cart shop/web-1 shop/web-2"},
			{"", "app=web", "", "bank/web-1 shop/web-1 shop/web-2"},
			{"shop", "app=web", "spec.nodeName=node1", "shop/web-1"},
			{"bank", "", "metadata.name=web-1", "bank/web-1"},
			{"empty", "", "", ""},
		} {
			if got := listed(t, m, c.namespace, metav1.ListOptions{LabelSelector: c.labels, FieldSelector: c.fields}); got != c.want {
				t.Errorf("%+v: %q", c, got)
			}
		}
		before := m.Generation()
		synctest.Sleep(time.Hour)
		if m.Generation() != before {
			t.Error("a quiet cluster has changed")
		}
		add(t, api, pod("shop", "new", "new", ""))
		if err := api.CoreV1().Pods("shop").Delete(t.Context(), "cart", metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		expect(t, m, "shop", "shop/new shop/web-1 shop/web-2")
		if m.Generation() == before || lists(api) != 1 {
			t.Errorf("%d changes after %d, %d lists", m.Generation(), before, lists(api))
		}
	})
}

func TestRoutesAreListedOnceAndWatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		routes := schema.GroupVersionResource{Group: "gateway.networking.k8s.io", Version: "v1", Resource: "httproutes"}
		custom := dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(),
			map[schema.GroupVersionResource]string{routes: "HTTPRouteList"})
		core := fake.NewSimpleClientset()
		core.Resources = []*metav1.APIResourceList{{GroupVersion: routes.GroupVersion().String(),
			APIResources: []metav1.APIResource{{Name: routes.Resource}}}}
		api := kube.WithDynamicClient(core, custom)
		r := kube.ClientReader(NewFromClients(t.Context(), api, api).Client())
		in, _ := source.LookupInput(routes.GroupVersion().WithKind("HTTPRoute"))
		for want := range 3 {
			got := 0
			err := r.Each(t.Context(), in.Kind, source.Query{Namespace: "shop"}, func(source.Object) { got++ })
			if err != nil || got != want {
				t.Fatalf("%d, %v, want %d routes", got, err, want)
			}
			synctest.Wait()
			route := &unstructured.Unstructured{}
			route.SetGroupVersionKind(routes.GroupVersion().WithKind("HTTPRoute"))
			route.SetNamespace("shop")
			route.SetName(fmt.Sprint("route-", want))
			if err := custom.Tracker().Add(route); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		if actions := custom.Actions(); len(actions) != 2 {
			t.Errorf("%v, want a list and a watch", actions)
		}
	})
}

func TestAKindThatIsRemovedHasNoObjectsAndIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api, m := cluster(t)
		events := watch.NewFake()
		api.PrependWatchReactor("*", clienttesting.DefaultWatchReactor(events, nil))
		expect(t, m, "bank", "bank/web-1")
		removed := apierrors.NewNotFound(schema.GroupResource{Resource: "pods"}, "")
		api.PrependReactor("list", "*", func(clienttesting.Action) (bool, runtime.Object, error) {
			return true, nil, removed
		})
		events.Error(&removed.ErrStatus)
		synctest.Sleep(time.Minute)
		if expect(t, m, "bank", ""); m.Ping(t.Context()) != nil {
			t.Error(m.Ping(t.Context()))
		}
	})
}

func TestAnAccountForOneNamespaceGetsThatUntilItGetsMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api, m := cluster(t)
		var everywhere atomic.Bool
		api.PrependReactor("list", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
			return a.GetNamespace() != "bank" && !everywhere.Load(), nil, forbidden
		})
		for range 3 {
			expect(t, m, "", "error Forbidden")
			expect(t, m, "shop", "error Forbidden")
			expect(t, m, "bank", "bank/web-1")
		}
		add(t, api, pod("bank", "new", "new", ""))
		expect(t, m, "bank", "bank/new bank/web-1")
		if err := m.Ping(t.Context()); err != nil || lists(api) != 3 {
			t.Errorf("%v, %d lists", err, lists(api))
		}
		everywhere.Store(true)
		synctest.Sleep(ResponseCacheTTL)
		expect(t, m, "shop", "shop/cart shop/web-1 shop/web-2")
	})
}

func TestWithoutTheRightToWatchItListsOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api, m := cluster(t)
		api.PrependWatchReactor("*", clienttesting.DefaultWatchReactor(nil, forbidden))
		expect(t, m, "bank", "bank/web-1")
		add(t, api, pod("bank", "new", "new", ""))
		synctest.Sleep(10 * time.Minute)
		expect(t, m, "bank", "bank/new bank/web-1")
		if err := m.Ping(t.Context()); err != nil || lists(api) != 11 ||
			!slices.Equal(m.PolledResources(), []string{"pods in the whole cluster"}) {
			t.Errorf("%v, %d lists, unwatched: %q", err, lists(api), m.PolledResources())
		}
	})
}

func TestAnOutageIsReportedAndItsChangesArriveAfterIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api, m := cluster(t)
		var down atomic.Bool
		refused, first := errors.New("connection refused"), watch.NewFake()
		api.PrependReactor("list", "*", func(clienttesting.Action) (bool, runtime.Object, error) {
			return down.Load(), nil, refused
		})
		api.PrependWatchReactor("*", func(clienttesting.Action) (bool, watch.Interface, error) {
			if down.Load() {
				return true, nil, refused
			}
			return !first.IsStopped(), first, nil
		})
		expect(t, m, "bank", "bank/web-1")
		down.Store(true)
		first.Stop()
		add(t, api, pod("bank", "new", "new", ""))
		synctest.Sleep(time.Hour)
		expect(t, m, "bank", "bank/web-1")
		if err := m.Ping(t.Context()); !errors.Is(err, refused) {
			t.Errorf("during the outage: %v", err)
		}
		down.Store(false)
		synctest.Sleep(listRetryDelay)
		expect(t, m, "bank", "bank/new bank/web-1")
		if err := m.Ping(t.Context()); err != nil {
			t.Errorf("after the outage: %v", err)
		}
	})
}

func TestAWatchContinuesFromItsLastVersionUntilThatHasExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api, m := cluster(t)
		watches, versions := make(chan *watch.FakeWatcher, 3), make(chan string, 3)
		api.PrependWatchReactor("*", func(a clienttesting.Action) (bool, watch.Interface, error) {
			w := watch.NewFake()
			watches <- w
			versions <- a.(clienttesting.WatchAction).GetWatchRestrictions().ResourceVersion
			return true, w, nil
		})
		expect(t, m, "bank", "bank/web-1")
		w, _ := <-watches, <-versions
		w.Action(watch.Bookmark, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{ResourceVersion: "77"}})
		w.Stop()
		if version := <-versions; version != "77" || lists(api) != 1 {
			t.Errorf("watches from %q after %d lists", version, lists(api))
		}
		expect(t, m, "", "bank/web-1 shop/cart shop/web-1 shop/web-2")
		add(t, api, pod("bank", "missed", "new", ""))
		(<-watches).Error(&apierrors.NewResourceExpired("too old").ErrStatus)
		synctest.Wait()
		if err := m.Ping(t.Context()); err != nil {
			t.Errorf("an expired version is no outage: %v", err)
		}
		<-versions
		expect(t, m, "bank", "bank/missed bank/web-1")
	})
}

// numbering answers with the status that the path names, and with the number of the request.
type numbering struct{ requests int }

func (n *numbering) RoundTrip(r *http.Request) (*http.Response, error) {
	n.requests++
	status := map[string]int{"/found": 200, "/forbidden": 403, "/failing": 500}[r.URL.Path]
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(fmt.Sprint(n.requests)))}, nil
}

func TestOtherAnswersAreRepeatedForAWhileButFailuresAreNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := http.Client{Transport: &responseCache{next: new(numbering)}}
		ask := func() (got string) {
			for _, path := range []string{"/found", "/forbidden", "/failing"} {
				res, err := client.Get("http://api.example" + path)
				if err != nil {
					t.Fatal(err)
				}
				body, _ := io.ReadAll(res.Body)
				got += fmt.Sprintf("%d:%s ", res.StatusCode, body)
			}
			return got
		}
		for _, want := range []string{"200:1 403:2 500:3 ", "200:1 403:2 500:4 ", "200:5 403:6 500:7 "} {
			if got := ask(); got != want {
				t.Errorf("%q, want %q", got, want)
			}
			synctest.Sleep(ResponseCacheTTL / 2)
		}
	})
}
