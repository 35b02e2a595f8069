package metallbstatus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
)

// world is an imitated API and a source of snapshots. The first half of 192.0.2.0/24 is announced on the LAN by node1,
// and the second half is advertised by BGP.
type world struct {
	t       *testing.T
	api     *dynamicfake.FakeDynamicClient
	current atomic.Pointer[model.Snapshot]
	changed chan struct{}
	refusal atomic.Pointer[func(clienttesting.Action) error]
	board   status.Board
	log     bytes.Buffer
}

func (w *world) Current() *model.Snapshot             { return w.current.Load() }
func (w *world) Subscribe() (<-chan struct{}, func()) { return w.changed, func() {} }

func newWorld(t *testing.T) *world {
	lists := map[schema.GroupVersionResource]string{}
	for _, k := range []statusKind{layer2Kind(), bgpKind()} {
		lists[kube.MetalLBResource(k.plural)] = k.name + "List"
	}
	w := &world{t: t, changed: make(chan struct{}, 1),
		api: dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists)}
	w.api.PrependReactor("*", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		if refuse := w.refusal.Load(); refuse != nil && (*refuse)(a) != nil {
			return true, nil, (*refuse)(a)
		}
		return false, nil, nil
	})
	w.current.Store(model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetNode(node("node1", "left"))
		e.SetNode(node("node2", "right"))
		e.SetLoadBalancing(balancing(""))
	}))
	return w
}

func node(name, rack string) *model.Node {
	return &model.Node{Name: name, Ready: true, Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")},
		Labels: map[string]string{"rack": rack}}
}

func balancing(elsewhere string) *model.LoadBalancing {
	left := model.Selectors{{{Key: "rack", Values: []string{"left"}}}}
	ranges := func(p string) []model.AddrRange {
		return []model.AddrRange{model.RangeFromPrefix(netip.MustParsePrefix(p))}
	}
	session := model.BGPSession{Addr: netip.MustParseAddr("10.0.0.254")}
	return &model.LoadBalancing{OtherLoadBalancer: elsewhere,
		Peers: []model.BGPPeer{{Name: "core", Session: session}, {Name: "tor", Nodes: left, Session: session}},
		Pools: []model.Pool{
			{Name: "lan", Ranges: ranges("192.0.2.0/25"), RestrictedByAdvertisements: true,
				L2Advertisements: []model.L2Advertisement{{Nodes: left, Interfaces: []string{"eth1"}}}},
			{Name: "routed", Ranges: ranges("192.0.2.128/25"), RestrictedByAdvertisements: true,
				BGPAdvertisements: []model.BGPAdvertisement{{AggregationLengthV4: 32}}},
		}}
}

// service has the address 192.0.2.LAST and one endpoint. With local, that endpoint's node, it has policy Local.
func service(name string, last byte, local string) *model.Service {
	addr := netip.AddrFrom4([4]byte{192, 0, 2, last})
	s := &model.Service{Name: model.ServiceName{Namespace: "shop", Name: name}, Type: model.TypeLoadBalancer,
		Proxied: true, LoadBalancerAddrs: []netip.Addr{addr}, Ports: []model.Port{{Protocol: model.TCP, Port: 80}},
		Frontends: []model.Frontend{{Addr: netip.AddrPortFrom(addr, 80), Protocol: model.TCP, Kind: model.LoadBalancer}},
		Slices: []*model.BackendSlice{{Backends: []model.Backend{{Addr: netip.MustParseAddrPort("10.244.0.2:80"),
			Protocol: model.TCP, NodeName: local, Ready: true, Serving: true}}}}}
	if local != "" {
		s.ExternalTrafficPolicy = model.Local
	}
	return s
}

func (w *world) start(cfg Config) (stop func()) {
	cfg.Namespace = "pools"
	cfg.API = statuswriter.API{Client: kube.WithDynamicClient(nil, w.api), Source: w, Board: &w.board,
		Log: slog.New(slog.NewTextHandler(&w.log, nil))}
	ctx, cancel := context.WithCancel(w.t.Context())
	go func() { _ = New(cfg).Run(ctx) }()
	w.edit(func(*model.Editor) {})
	return func() { cancel(); synctest.Wait() }
}

// edit publishes a change, and returns the requests that it causes at once.
func (w *world) edit(change func(*model.Editor)) (verbs string) {
	w.api.ClearActions()
	w.current.Store(w.Current().Edit(change))
	w.changed <- struct{}{}
	return w.after(0)
}

func (w *world) after(d time.Duration) (verbs string) {
	synctest.Sleep(d)
	var all []string
	for _, a := range w.api.Actions() {
		all = append(all, a.GetVerb())
	}
	w.api.ClearActions()
	slices.Sort(all)
	return strings.Join(all, " ")
}

func (w *world) set(all ...*model.Service) (verbs string) {
	return w.edit(func(e *model.Editor) {
		for _, s := range all {
			e.SetService(s)
		}
	})
}

// objects describes each object by its labels and its status.
func (w *world) objects() (all []string) {
	for _, k := range []statusKind{layer2Kind(), bgpKind()} {
		resource := kube.MetalLBResource(k.plural)
		list, err := w.api.Tracker().List(resource, resource.GroupVersion().WithKind(k.name), "pools")
		if err != nil {
			w.t.Fatal(err)
		}
		for _, u := range list.(*unstructured.UnstructuredList).Items {
			var o statusObject
			if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &o); err != nil {
				w.t.Fatal(err)
			}
			s := o.Status
			if want := map[string]string{"metallb.io/node": s.Node, "metallb.io/service-name": s.ServiceName,
				"metallb.io/service-namespace": "shop"}; !cmp.Equal(want, u.GetLabels()) {
				w.t.Errorf("%v has the labels %v", s, u.GetLabels())
			}
			all = append(all, fmt.Sprint(k.namePrefix, s.ServiceName, " ", s.Node, " ", s.Peers, s.Interfaces))
		}
	}
	slices.Sort(all)
	return all
}

func (w *world) expect(step, verbs, wantVerbs string, want ...string) {
	w.t.Helper()
	if d := cmp.Diff(want, w.objects()); d != "" || verbs != wantVerbs {
		w.t.Fatalf("%s: the requests are %q, want %q; objects (-want +got):\n%s", step, verbs, wantVerbs, d)
	}
}

func TestEachChangeWritesOnlyItsObjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.start(Config{})()
		const lan = "l2-lan node1 [] [{eth1}]"
		w.expect("layer 2", w.set(service("lan", 1, "")), "create patch", lan)
		w.expect("BGP", w.set(service("web", 129, "")), "create create patch patch",
			"bgp-web node1 [core tor] []", "bgp-web node2 [core] []", lan)
		w.expect("the same again", w.set(service("web", 129, ""), service("lan", 1, "")), "",
			"bgp-web node1 [core tor] []", "bgp-web node2 [core] []", lan)
		w.expect("policy Local", w.set(service("web", 129, "node1")), "delete", "bgp-web node1 [core tor] []", lan)
		w.expect("the label of a node", w.edit(func(e *model.Editor) { e.SetNode(node("node1", "right")) }),
			"delete patch", "bgp-web node1 [core] []")
		w.expect("policy Cluster", w.set(service("web", 129, "")), "create patch",
			"bgp-web node1 [core] []", "bgp-web node2 [core] []")
		w.expect("a new node", w.edit(func(e *model.Editor) { e.SetNode(node("node3", "right")) }), "create patch",
			"bgp-web node1 [core] []", "bgp-web node2 [core] []", "bgp-web node3 [core] []")
		w.expect("a node goes", w.edit(func(e *model.Editor) { e.DeleteNode("node1") }), "delete",
			"bgp-web node2 [core] []", "bgp-web node3 [core] []")
		w.expect("the Service goes", w.edit(func(e *model.Editor) { e.DeleteService(service("web", 0, "").Name) }),
			"delete delete")
	})
}

func TestARestartDeletesWhatIsStaleAndKeepsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		stop := w.start(Config{})
		w.set(service("kept", 129, "node2"), service("gone", 130, "node2"))
		stop()
		w.current.Store(w.Current().Edit(func(e *model.Editor) { e.DeleteService(service("gone", 0, "").Name) }))
		left := &unstructured.Unstructured{}
		if err := left.UnmarshalJSON([]byte(`{"apiVersion": "metallb.io/v1beta1", "kind": "ServiceBGPStatus",
			"metadata": {"name": "bgp-x7k2p", "labels": {"metallb.io/service-name": "kept"}},
			"status": {"node": "node2", "serviceName": "kept", "serviceNamespace": "shop"}}`)); err != nil {
			t.Fatal(err)
		}
		objects := w.api.Resource(kube.MetalLBResource(bgpKind().plural)).Namespace("pools")
		if _, err := objects.Create(t.Context(), left, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		w.refuse(func(a clienttesting.Action) error {
			if a.GetVerb() == "create" || a.GetVerb() == "patch" {
				t.Errorf("an object that was right is written again")
			}
			return nil
		})
		defer w.start(Config{})()
		w.expect("after the restart", "", "", "bgp-kept node2 [core] []")

		w.refusal.Store(nil)
		name := bgpKind().objectName(service("kept", 0, "").Name, "node2")
		if err := objects.Delete(t.Context(), name, metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		w.expect("a user has deleted one", w.after(31*time.Minute), "create delete list list patch",
			"bgp-kept node2 [core] []")
	})
}

func (w *world) refuse(f func(clienttesting.Action) error) { w.refusal.Store(&f) }

func TestNothingIsWrittenWhileMetalLBRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.start(Config{})()
		w.set(service("old", 129, "node2"))
		w.expect("MetalLB starts", w.edit(func(e *model.Editor) {
			l := balancing("MetalLB")
			l.TakenOverNodes = []string{"node2"}
			e.SetLoadBalancing(l)
			e.DeleteService(service("old", 0, "").Name)
			e.SetService(service("new", 130, "node2"))
		})+w.after(time.Hour), "", "bgp-old node2 [core] []")
		w.expect("MetalLB ends", w.edit(func(e *model.Editor) { e.SetLoadBalancing(balancing("")) }),
			"create delete list list patch", "bgp-new node2 [core] []")
	})
}

func TestARefusalIsLoggedOnceAndOtherObjectsGoOn(t *testing.T) {
	const lan, web = "l2-lan node1 [] [{eth1}]", "bgp-web node2 [core] []"
	resource := schema.GroupResource{Resource: "servicebgpstatuses"}
	for name, tt := range map[string]struct {
		verb string
		err  error
	}{
		"no CRD":          {"list", apierrors.NewNotFound(resource, "")},
		"no namespace":    {"create", apierrors.NewNotFound(schema.GroupResource{Resource: "namespaces"}, "pools")},
		"no right":        {"list", apierrors.NewForbidden(resource, "", errors.New("RBAC"))},
		"no right to add": {"create", apierrors.NewForbidden(resource, "", errors.New("RBAC"))},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.refuse(func(a clienttesting.Action) error {
					return map[bool]error{true: tt.err}[a.Matches(tt.verb, resource.Resource)]
				})
				defer w.start(Config{})()
				w.set(service("lan", 1, ""), service("web", 129, "node2"))
				requests := len(strings.Fields(w.after(20 * time.Minute)))
				w.expect("refused", "", "", lan)
				if lines := strings.Count(w.log.String(), "\n"); lines != 1 || requests > 30 || w.board.Findings() != nil {
					t.Errorf("%d requests, findings %v, log:\n%s", requests, w.board.Findings(), &w.log)
				}
				w.refusal.Store(nil)
				w.after(time.Minute)
				w.expect("granted", "", "", web, lan)
			})
		})
	}
}

func TestWritesAreLimitedInRateAndNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.start(Config{WritesPerSecond: 5, MaxObjects: 50})()
		var all []*model.Service
		for i := range byte(30) {
			all = append(all, service(fmt.Sprint("s", i), 129+i, ""))
		}
		w.set(all...)
		for _, step := range []struct {
			wait time.Duration
			want int
		}{{0, 10}, {2100 * time.Millisecond, 20}, {time.Minute, 50}} {
			if w.after(step.wait); len(w.objects()) != step.want {
				t.Errorf("%d objects after %s more, want %d", len(w.objects()), step.wait, step.want)
			}
		}
		if f := w.board.Findings(); len(f) != 1 || f[0].Broken || !strings.Contains(f[0].Text, "at most 50") {
			t.Errorf("findings: %v", f)
		}
	})
}
