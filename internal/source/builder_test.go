package source_test

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"pgregory.net/rapid"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// newService is a Service with one ClusterIP and, where external is not empty, an external IP.
func newService(name, clusterIP, external string) *corev1.Service {
	s := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
		Spec:       corev1.ServiceSpec{ClusterIP: clusterIP, Ports: []corev1.ServicePort{{Port: 80}}},
	}
	if external != "" {
		s.Spec.ExternalIPs = []string{external}
	}
	return s
}

// newSlice is an EndpointSlice of ready endpoints.
func newSlice(name, service string, addrs ...string) *discoveryv1.EndpointSlice {
	portName, port := "", int32(8080)
	s := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name,
			Labels: map[string]string{discoveryv1.LabelServiceName: service}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: &portName, Port: &port}},
	}
	for _, a := range addrs {
		s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{Addresses: []string{a}})
	}
	return s
}

func slice(t testing.TB, s *discoveryv1.EndpointSlice) *source.SliceObject {
	t.Helper()
	o, ok := source.ConvertEndpointSlice(s)
	if !ok {
		t.Fatalf("slice %s was not converted", s.Name)
	}
	return o
}

// complete makes a Builder that has read every kind of object and found services.
func complete(services ...*source.ServiceObject) *source.Builder {
	b := source.NewBuilder()
	b.Update(func(t *source.Batch) {
		t.Services.Replace(services)
		t.EndpointSlices.Replace(nil)
		t.Nodes.Replace(nil)
		t.Namespaces.Replace(nil)
	})
	return b
}

func text(s *model.Snapshot) string {
	var b bytes.Buffer
	s.WriteText(&b)
	return b.String()
}

func web(name string) model.ServiceName { return model.ServiceName{Namespace: "default", Name: name} }

func TestNothingIsShownBeforeEveryKindWasReadOnce(t *testing.T) {
	b := source.NewBuilder()
	changed, cancel := b.Subscribe()
	defer cancel()
	steps := []func(*source.Batch){
		func(t *source.Batch) {
			t.Services.Replace([]*source.ServiceObject{source.ConvertService(newService("web", "10.96.0.20", ""))})
		},
		func(t *source.Batch) { t.Nodes.Replace(nil) },
		func(t *source.Batch) { t.Namespaces.Replace([]source.Namespace{{Name: "default"}}) },
		func(b *source.Batch) {
			b.EndpointSlices.Set(slice(t, newSlice("web-1", "web", "10.244.1.5"))) // an event is not a list
		},
	}
	for i, step := range steps {
		b.Update(step)
		if s := b.Current(); s.Complete || s.ServiceCount() > 0 || s.Revision != 0 || len(changed) > 0 {
			t.Fatalf("after step %d: complete %t, %d Services, revision %d", i, s.Complete, s.ServiceCount(), s.Revision)
		}
	}
	b.Update(func(b *source.Batch) {
		b.EndpointSlices.Replace([]*source.SliceObject{slice(t, newSlice("web-1", "web", "10.244.1.5"))})
	})
	s := b.Current()
	if !s.Complete || s.Revision != 1 || s.Service(web("web")) == nil || len(s.Service(web("web")).Slices) != 1 ||
		len(changed) != 1 {
		t.Errorf("first snapshot: complete %t, revision %d, notified %d\n%s", s.Complete, s.Revision, len(changed), text(s))
	}
}

func TestAnEmptyClusterIsCompleteToo(t *testing.T) {
	if s := complete().Current(); !s.Complete || s.Revision != 1 {
		t.Errorf("complete %t, revision %d", s.Complete, s.Revision)
	}
}

func TestABatchIsOneRevision(t *testing.T) {
	b := complete()
	before := b.Current().Revision
	b.Update(func(batch *source.Batch) {
		for i := range 10 {
			batch.Services.Set(source.ConvertService(newService(fmt.Sprint("web-", i), fmt.Sprint("10.96.0.", i+1), "")))
		}
		batch.Nodes.Set(&model.Node{Name: "node1"})
		batch.Namespaces.Set(source.Namespace{Name: "default"})
	})
	if got := b.Current().Revision; got != before+1 {
		t.Errorf("revision %d after %d", got, before)
	}
}

func TestObjectsThatSayNothingNewMakeNoRevision(t *testing.T) {
	b := complete(source.ConvertService(newService("web", "10.96.0.20", "")))
	node := corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}}
	b.Update(func(batch *source.Batch) {
		batch.EndpointSlices.Set(slice(t, newSlice("web-1", "web", "10.244.1.5")))
		batch.Nodes.Set(source.ConvertNode(&node))
		batch.Namespaces.Set(source.Namespace{Name: "default"})
	})
	before := b.Current()
	changed, cancel := b.Subscribe()
	defer cancel()
	<-changed
	annotated := newSlice("web-1", "web", "10.244.1.5")
	annotated.Annotations = map[string]string{corev1.EndpointsLastChangeTriggerTime: "2026-01-01T00:00:00Z"}
	labelled := newService("web", "10.96.0.20", "")
	labelled.Labels = map[string]string{"app": "web"}
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeMemoryPressure, Status: corev1.ConditionFalse}}
	b.Update(func(batch *source.Batch) {
		batch.Services.Set(source.ConvertService(labelled))
		batch.EndpointSlices.Set(slice(t, annotated))
		batch.Nodes.Set(source.ConvertNode(&node))
		batch.Namespaces.Set(source.Namespace{Name: "default"})
		batch.Services.Delete(web("none"))
		batch.EndpointSlices.Delete(model.ObjectName{Namespace: "default", Name: "none"})
		batch.Nodes.Delete(model.ObjectName{Name: "none"})
		batch.Namespaces.Delete(model.ObjectName{Name: "none"})
	})
	if b.Current() != before || len(changed) > 0 {
		t.Errorf("revision %d, notified %d", b.Current().Revision, len(changed))
	}
}

func TestUnchangedServicesAndSlicesAreShared(t *testing.T) {
	b := complete(source.ConvertService(newService("web", "10.96.0.20", "")),
		source.ConvertService(newService("other", "10.96.0.21", "")))
	b.Update(func(batch *source.Batch) {
		batch.EndpointSlices.Set(slice(t, newSlice("web-1", "web", "10.244.1.5")))
		batch.EndpointSlices.Set(slice(t, newSlice("web-2", "web", "10.244.1.6")))
	})
	before := b.Current()
	was := text(before)
	b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(slice(t, newSlice("web-2", "web", "10.244.1.7"))) })
	after := b.Current()
	if before.Service(web("other")) != after.Service(web("other")) {
		t.Error("a Service that did not change has another pointer")
	}
	old, new := before.Service(web("web")), after.Service(web("web"))
	if old == new || old.Slices[0] != new.Slices[0] || old.Slices[1] == new.Slices[1] {
		t.Error("of two slices, only the changed one may be new")
	}
	if text(before) != was {
		t.Errorf("a published snapshot changed:\n%s", text(before))
	}
}

func TestSlicesMayComeBeforeTheirServiceAndOutliveIt(t *testing.T) {
	b := complete()
	b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(slice(t, newSlice("web-1", "web", "10.244.1.5"))) })
	if b.Current().ServiceCount() != 0 || b.Current().Revision != 1 {
		t.Fatalf("a slice alone is nothing to publish:\n%s", text(b.Current()))
	}
	set := func(batch *source.Batch) {
		batch.Services.Set(source.ConvertService(newService("web", "10.96.0.20", "")))
	}
	b.Update(set)
	want := text(b.Current())
	b.Update(func(batch *source.Batch) { batch.Services.Delete(web("web")) })
	if b.Current().ServiceCount() != 0 {
		t.Fatal("the Service is still there")
	}
	b.Update(set)
	if got := text(b.Current()); got != want || len(b.Current().Service(web("web")).Slices) != 1 {
		t.Errorf("after coming back:\n%s\nbefore:\n%s", got, want)
	}
}

func TestAServiceMayGoAndComeBackInOneBatch(t *testing.T) {
	for range 20 { // maps are walked in random order
		b := complete(source.ConvertService(newService("web", "10.96.0.20", "")))
		b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(slice(t, newSlice("web-1", "web", "10.244.1.5"))) })
		b.Update(func(batch *source.Batch) {
			batch.Services.Delete(web("web"))
			batch.EndpointSlices.Delete(model.ObjectName{Namespace: "default", Name: "web-1"})
			batch.Services.Set(source.ConvertService(newService("web", "10.96.0.21", "")))
		})
		if s := b.Current().Service(web("web")); s == nil || len(s.Slices) != 0 || s.ClusterIPs[0].String() != "10.96.0.21" {
			t.Fatalf("after the batch:\n%s", text(b.Current()))
		}
	}
}

func TestASlowReaderMissesRevisionsButNeverTheNewest(t *testing.T) {
	b := complete()
	changed, cancel := b.Subscribe()
	for i := range 5 {
		b.Update(func(batch *source.Batch) { batch.Namespaces.Set(source.Namespace{Name: fmt.Sprint(i)}) })
	}
	<-changed
	if n := len(slices.Collect(b.Current().Namespaces())); n != 5 || len(changed) != 0 {
		t.Errorf("%d namespaces, %d more notifications", n, len(changed))
	}
	cancel()
	b.Update(func(batch *source.Batch) { batch.Namespaces.Set(source.Namespace{Name: "more"}) })
	if len(changed) != 0 {
		t.Error("notified after cancel")
	}
}

// Whatever the order and the batches in which objects come and go, the snapshot follows from what is there at last.
func TestTheOrderOfEventsDoesNotMatter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := complete()
		services := map[string]*corev1.Service{}
		endpoints := map[string]*discoveryv1.EndpointSlice{}
		type published struct {
			s    *model.Snapshot
			text string
		}
		var history []published
		for range rapid.IntRange(1, 12).Draw(t, "batches") {
			b.Update(func(batch *source.Batch) {
				for range rapid.IntRange(1, 4).Draw(t, "events") {
					drawEvent(t, batch, services, endpoints)
				}
			})
			history = append(history, published{b.Current(), text(b.Current())})
		}
		fresh := complete()
		fresh.Update(func(batch *source.Batch) {
			for _, s := range services {
				batch.Services.Set(source.ConvertService(s))
			}
			for _, s := range endpoints {
				o, _ := source.ConvertEndpointSlice(s)
				batch.EndpointSlices.Set(o)
			}
		})
		if got, want := text(b.Current()), text(fresh.Current()); got != want {
			t.Fatalf("by events:\n%s\nat once:\n%s", got, want)
		}
		for _, p := range history {
			if got := text(p.s); got != p.text {
				t.Fatalf("revision %d changed after it was published:\n%s\nwas:\n%s", p.s.Revision, got, p.text)
			}
		}
	})
}

func drawEvent(t *rapid.T, batch *source.Batch, services map[string]*corev1.Service,
	endpoints map[string]*discoveryv1.EndpointSlice) {
	name := rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(t, "service")
	slice := rapid.SampledFrom([]string{"s", "t", "u"}).Draw(t, "slice")
	switch rapid.IntRange(0, 3).Draw(t, "event") {
	case 0:
		// One external IP for all, so that they contend for it; ages repeat, so that names decide too.
		s := newService(name, fmt.Sprint("10.96.0.", rapid.IntRange(1, 3).Draw(t, "ip")),
			rapid.SampledFrom([]string{"", "192.0.2.1", "192.0.2.2"}).Draw(t, "external"))
		s.CreationTimestamp = metav1.NewTime(time.Unix(int64(rapid.IntRange(1, 2).Draw(t, "age")), 0))
		services[name] = s
		batch.Services.Set(source.ConvertService(s))
	case 1:
		delete(services, name)
		batch.Services.Delete(web(name))
	case 2:
		s := newSlice(slice, name, fmt.Sprint("10.244.1.", rapid.IntRange(1, 9).Draw(t, "endpoint")))
		endpoints[slice] = s
		o, _ := source.ConvertEndpointSlice(s)
		batch.EndpointSlices.Set(o)
	case 3:
		delete(endpoints, slice)
		batch.EndpointSlices.Delete(model.ObjectName{Namespace: "default", Name: slice})
	}
}

func TestNoAddressHasTwoServices(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := complete()
		for range rapid.IntRange(1, 20).Draw(t, "events") {
			b.Update(func(batch *source.Batch) {
				drawEvent(t, batch, map[string]*corev1.Service{}, map[string]*discoveryv1.EndpointSlice{})
			})
			holder := map[netip.AddrPort]model.ServiceName{}
			for s := range b.Current().Services() {
				for _, f := range s.Frontends {
					if other, taken := holder[f.Addr]; taken {
						t.Fatalf("%s belongs to %s and %s", f.Addr, other, s.Name)
					}
					holder[f.Addr] = s.Name
				}
			}
			for _, c := range b.Current().Conflicts() {
				if holder[c.Addr] != c.Winner {
					t.Fatalf("%+v, and it belongs to %s", c, holder[c.Addr])
				}
			}
		}
	})
}

func TestRefusedExternalIPsAreNotServedAndSaidSo(t *testing.T) {
	b := source.NewBuilder()
	b.Update(func(t *source.Batch) { t.Restrictions = source.AdminRestrictions{RefuseExternalIPs: true} })
	b.Update(func(t *source.Batch) {
		t.Services.Replace([]*source.ServiceObject{source.ConvertService(newService("web", "10.96.0.1", "192.0.2.1"))})
		t.EndpointSlices.Replace(nil)
		t.Nodes.Replace(nil)
		t.Namespaces.Replace(nil)
	})
	s := b.Current().Service(web("web"))
	if len(s.Frontends) != 1 || s.Frontends[0].Kind != model.ClusterIP || len(s.Findings) != 1 {
		t.Errorf("frontends %v, warnings %q", s.Frontends, s.Findings)
	}
	revision := b.Current().Revision
	b.Update(func(t *source.Batch) {
		t.Services.Set(source.ConvertService(newService("web", "10.96.0.1", "192.0.2.1")))
	})
	if b.Current().Revision != revision {
		t.Error("the same object again made a revision")
	}
}

// TestNoServiceTakesWhereAgentsReachTheAPI has no EndpointSlice of the API: somebody may have deleted it, or none has
// the address.
func TestNoServiceTakesWhereAgentsReachTheAPI(t *testing.T) {
	const node, clusterIP, elsewhere = "172.30.0.11", "10.96.0.1", "192.0.2.1"
	for _, c := range []struct {
		name, api          string
		external, balancer string
		want               string // kinds of the frontends that the Service gets
		conflicts          int
	}{
		{"external address", elsewhere, elsewhere, "", "[ClusterIP NodePort]", 1},
		{"load balancer address", elsewhere, "", elsewhere, "[ClusterIP NodePort]", 1},
		{"NodePort, and the API is on a node", node, "", "", "[ClusterIP]", 1},
		{"NodePort, and the API is on no node", elsewhere, "", "", "[ClusterIP NodePort]", 0},
		{"ClusterIP, by which pods reach the API", clusterIP, "", "", "[ClusterIP NodePort]", 0},
	} {
		o := newService("web", clusterIP, c.external)
		o.Spec.Type, o.Spec.Ports = corev1.ServiceTypeLoadBalancer, []corev1.ServicePort{{Port: 6443, NodePort: 6443}}
		if c.balancer != "" {
			o.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: c.balancer}}
		}
		b := source.NewBuilder()
		b.Update(func(t *source.Batch) { t.ReserveAPIAddr(netip.MustParseAddrPort(c.api + ":6443")) })
		b.Update(func(t *source.Batch) {
			t.Services.Replace([]*source.ServiceObject{source.ConvertService(o)})
			t.EndpointSlices.Replace(nil)
			t.Nodes.Replace([]*model.Node{{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr(node)}}})
			t.Namespaces.Replace(nil)
		})
		var kinds []model.FrontendKind
		for _, f := range b.Current().Service(web("web")).Frontends {
			kinds = append(kinds, f.Kind)
		}
		if got := b.Current().Conflicts(); fmt.Sprint(kinds) != c.want || len(got) != c.conflicts {
			t.Errorf("%s: the Service gets %s, want %s; conflicts %v, want %d", c.name, kinds, c.want, got, c.conflicts)
		}
	}
}

func TestNoServiceTakesThePortsOfThePolicy(t *testing.T) {
	const node = "172.30.0.11"
	o := newService("web", "10.96.0.1", node)
	o.Spec.Ports = []corev1.ServicePort{{Port: 10053}}
	b := source.NewBuilder()
	b.Update(func(t *source.Batch) {
		t.Restrictions.SystemPorts = []model.SystemPort{{Protocol: model.TCP, Port: 10053, Owner: "DNS"}}
		t.Services.Replace([]*source.ServiceObject{source.ConvertService(o)})
		t.EndpointSlices.Replace(nil)
		t.Nodes.Replace([]*model.Node{{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr(node)}}})
		t.Namespaces.Replace(nil)
	})
	const want = "[172.30.0.11:10053/tcp belongs to the cluster itself, for DNS]"
	if got := fmt.Sprint(b.Current().Conflicts()); got != want {
		t.Errorf("conflicts %s, want %s", got, want)
	}
}

func TestNodesAnswerNodePortsWhereThePolicySays(t *testing.T) {
	for _, c := range []struct{ name, ranges, want string }{
		{"no range", "", "[192.0.2.11 172.30.0.11] [fd00::11]"},
		{"ranges of both families", "172.30.0.0/24 fd01::/16", "[172.30.0.11] []"},
		{"of a family without a range all, as by kube-proxy", "172.30.0.0/24", "[172.30.0.11] [fd00::11]"},
	} {
		b := complete()
		b.Update(func(t *source.Batch) {
			var p source.AdminRestrictions
			for _, r := range strings.Fields(c.ranges) {
				p.NodePortRanges = append(p.NodePortRanges, netip.MustParsePrefix(r))
			}
			t.Restrictions = p
			t.Nodes.Set(&model.Node{Name: "node1", Addrs: []netip.Addr{
				netip.MustParseAddr("192.0.2.11"), netip.MustParseAddr("172.30.0.11"), netip.MustParseAddr("fd00::11"),
			}})
		})
		n := b.Current().NodeByName("node1")
		if got := fmt.Sprint(n.NodePortAddrs(false), n.NodePortAddrs(true)); got != c.want {
			t.Errorf("%s: NodePorts are answered at %s, want %s", c.name, got, c.want)
		}
	}
}

func TestTheLastOfManyServicesKeepsItsAddress(t *testing.T) {
	var all []*source.ServiceObject
	for i := range 200 {
		all = append(all, source.ConvertService(newService(fmt.Sprint("s", i), fmt.Sprint("10.96.1.", i), "")))
	}
	b := complete(all...)
	b.Update(func(b *source.Batch) { b.Services.Replace(all[:1]) }) // the maps shrink
	b.Update(func(b *source.Batch) {
		b.Services.Set(source.ConvertService(newService("rival", "10.96.2.1", "10.96.1.0")))
	})
	if s := b.Current(); s.ServiceCount() != 2 || len(s.Service(web("rival")).Frontends) != 1 {
		t.Errorf("the rival must get only its ClusterIP:\n%s", text(s))
	}
	if b.Update(func(b *source.Batch) { b.Services.Replace(nil) }); b.Current().ServiceCount() != 0 {
		t.Errorf("Services are left:\n%s", text(b.Current()))
	}
}
