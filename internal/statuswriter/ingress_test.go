package statuswriter

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"minato/internal/apply/status"
	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
	"minato/test/kit/poll"
)

// proxies says which nodes' proxies listen.
type proxies struct {
	mu       sync.Mutex
	on       map[string]bool
	ports    routes.Ports // zero: the usual ones
	starting bool         // they do not know yet
}

func (p *proxies) set(node string, on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.on[node] = on
}

func (p *proxies) setPorts(ports routes.Ports) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ports = ports
}

func (p *proxies) start(starting bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.starting = starting
}

func (p *proxies) listening(node string) (ports routes.Ports, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.starting || !p.on[node] {
		return routes.Ports{}, !p.starting
	}
	return cmp.Or(p.ports, routes.DefaultPorts), true
}

// ingressWorld is an IngressWriter at an API with two nodes, whose proxies listen.
type ingressWorld struct {
	t       *testing.T
	client  *fake.Clientset
	changed wake.Signal // of what the proxies say
	builder *source.Builder
	board   *status.Board
	proxies *proxies
	events  chan string
}

func newIngressWorld(t *testing.T, objects ...runtime.Object) *ingressWorld {
	t.Helper()
	p := &proxies{on: map[string]bool{"node1": true, "node2": true}}
	return startIngressWriter(t, p, p.listening, objects...)
}

// startIngressWriter starts a writer that knows the proxies only by listening, which may be nil.
func startIngressWriter(t *testing.T, p *proxies, listening func(string) (routes.Ports, bool),
	objects ...runtime.Object) *ingressWorld {
	t.Helper()
	objects = append(objects, apiNode("node1", "172.30.0.11"), apiNode("node2", "172.30.0.12"))
	recorder := record.NewFakeRecorder(100)
	w := &ingressWorld{t: t, changed: wake.New(), client: fake.NewClientset(objects...),
		proxies: p, events: recorder.Events}
	builder := source.NewBuilder()
	w.builder, w.board = builder, new(status.Board)
	writer := NewIngressWriter(IngressConfig{
		API: API{Client: w.client, Source: builder, Board: w.board, Log: slog.New(slog.DiscardHandler),
			Events: recorder},
		ProxyPorts: listening, Changed: w.changed, ReportDelay: 100 * time.Millisecond,
	})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{
		func(ctx context.Context) error { return kube.Run(ctx, w.client, builder, kube.WatchAll) }, writer.Run,
	} {
		running.Go(func() {
			if err := run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(func() { cancel(); running.Wait() })
	poll.Until(w.t, "the sources to be read", func() bool {
		s := builder.Current()
		return s.Complete && s.IngressesSynced
	})
	return w
}

// apiNode is a Node that is Ready.
func apiNode(name string, addrs ...string) *corev1.Node {
	n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}, Status: corev1.NodeStatus{
		Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}}
	for _, a := range addrs {
		n.Status.Addresses = append(n.Status.Addresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: a})
	}
	return n
}

func newAPIIngress(name, class string) *networkingv1.Ingress {
	return &networkingv1.Ingress{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name, UID: "u-1"},
		Spec: networkingv1.IngressSpec{
			IngressClassName: &class,
			DefaultBackend: &networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: "web",
				Port: networkingv1.ServiceBackendPort{Number: 80}}},
		},
	}
}

func (w *ingressWorld) create(i *networkingv1.Ingress) {
	w.t.Helper()
	if _, err := w.client.NetworkingV1().Ingresses(i.Namespace).Create(w.t.Context(), i,
		metav1.CreateOptions{}); err != nil {
		w.t.Fatal(err)
	}
}

// addresses are those in the status of an Ingress.
func (w *ingressWorld) addresses(name string) string {
	i, err := w.client.NetworkingV1().Ingresses("default").Get(w.t.Context(), name, metav1.GetOptions{})
	if err != nil {
		return err.Error()
	}
	var all []string
	for _, in := range i.Status.LoadBalancer.Ingress {
		all = append(all, in.IP)
	}
	return strings.Join(all, " ")
}

// endpoints are the nodes behind the Service in front by IPv4, or "none".
func (w *ingressWorld) endpoints() string { return w.slice(ProxyService.Name) }

// slice is what a slice of the Service in front holds, or "none".
func (w *ingressWorld) slice(name string) string {
	slice, err := w.client.DiscoveryV1().EndpointSlices(ProxyService.Namespace).Get(w.t.Context(),
		name, metav1.GetOptions{})
	if err != nil {
		return "none"
	}
	var all []string
	for _, e := range slice.Endpoints {
		all = append(all, *e.NodeName+"="+e.Addresses[0])
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestTheFrontIsThereWhileThereIsAnIngress(t *testing.T) {
	w := newIngressWorld(t)
	if w.endpoints() != "none" {
		t.Error("there is a Service before there is an Ingress")
	}
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "the endpoints", func() bool { return w.endpoints() == "node1=172.30.0.11 node2=172.30.0.12" })
	svc, err := w.client.CoreV1().Services(ProxyService.Namespace).Get(t.Context(), ProxyService.Name, metav1.GetOptions{})
	if err != nil || svc.Spec.ExternalTrafficPolicy != corev1.ServiceExternalTrafficPolicyLocal ||
		svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		t.Fatalf("%+v %v", svc, err)
	}
	w.proxies.set("node2", false)
	w.changed.Notify()
	poll.Until(w.t, "the node that does not listen to go", func() bool { return w.endpoints() == "node1=172.30.0.11" })
	w.proxies.set("node2", true)
	dead := apiNode("node1", "172.30.0.11")
	dead.Status.Conditions[0].Status = corev1.ConditionUnknown
	if _, err := w.client.CoreV1().Nodes().UpdateStatus(t.Context(), dead, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the node that is not Ready to go", func() bool { return w.endpoints() == "node2=172.30.0.12" })
	if err := w.client.NetworkingV1().Ingresses("default").Delete(t.Context(), "site",
		metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "Service and endpoints to go", func() bool {
		_, err := w.client.CoreV1().Services(ProxyService.Namespace).Get(t.Context(), ProxyService.Name, metav1.GetOptions{})
		return err != nil && w.endpoints() == "none"
	})
}

// After a start, and while one process replaces another, the address must stay at its node.
func TestTheFrontKeepsItsEndpointsUntilTheProxiesHaveStarted(t *testing.T) {
	w := newIngressWorld(t)
	w.create(newAPIIngress("site", "minato"))
	const both = "node1=172.30.0.11 node2=172.30.0.12"
	poll.Until(w.t, "the endpoints", func() bool { return w.endpoints() == both })
	poll.Until(w.t, "a snapshot with them", func() bool {
		front := w.builder.Current().Service(ProxyService)
		return front != nil && len(slices.Collect(front.AllBackends())) == 4
	})
	w.proxies.start(true)
	w.changed.Notify()
	w.create(newAPIIngress("later", "minato"))
	poll.Until(w.t, "a round of the new process", func() bool { return w.addresses("later") != "" })
	if got := w.endpoints(); got != both {
		t.Errorf("the endpoints are %q", got)
	}
	w.proxies.set("node2", false) // because another program has its port
	w.proxies.start(false)
	w.changed.Notify()
	poll.Until(w.t, "the node that does not listen to go", func() bool { return w.endpoints() == "node1=172.30.0.11" })
}

func TestAProxyAtOtherPortsIsReachedByTheLoadBalancerAlone(t *testing.T) {
	w := newIngressWorld(t)
	w.proxies.setPorts(routes.Ports{HTTP: 10080, HTTPS: 10443})
	w.changed.Notify()
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "the endpoints", func() bool { return w.endpoints() == "node1=172.30.0.11 node2=172.30.0.12" })
	slice, err := w.client.DiscoveryV1().EndpointSlices(ProxyService.Namespace).Get(t.Context(),
		ProxyService.Name, metav1.GetOptions{})
	if err != nil || *slice.Ports[0].Port != 10080 || *slice.Ports[1].Port != 10443 {
		t.Errorf("ports %v (%v)", slice.Ports, err)
	}
	for e := range w.events {
		if strings.Contains(e, "it has no address: another program has port 80 or 443 of the node") {
			break
		}
	}
	if got := w.addresses("site"); got != "" {
		t.Errorf("it has the address %s, where another program answers", got)
	}
}

func TestTheFrontHasEndpointsOfBothFamilies(t *testing.T) {
	w := newIngressWorld(t, apiNode("both", "172.30.0.13", "fd00:172:30::13"), apiNode("six", "fd00:172:30::14"))
	w.proxies.set("both", true)
	w.proxies.set("six", true)
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "endpoints of IPv4",
		func() bool { return w.endpoints() == "both=172.30.0.13 node1=172.30.0.11 node2=172.30.0.12" })
	poll.Until(w.t, "endpoints of IPv6",
		func() bool { return w.slice("minato-ingress-ipv6") == "both=fd00:172:30::13 six=fd00:172:30::14" })
	for name, want := range map[string]discoveryv1.AddressType{ProxyService.Name: discoveryv1.AddressTypeIPv4,
		"minato-ingress-ipv6": discoveryv1.AddressTypeIPv6} {
		slice, err := w.client.DiscoveryV1().EndpointSlices(ProxyService.Namespace).Get(t.Context(),
			name, metav1.GetOptions{})
		if err != nil || slice.AddressType != want {
			t.Errorf("%s has addresses of type %s, want %s: %v", name, slice.AddressType, want, err)
		}
	}
	w.proxies.set("both", false)
	w.changed.Notify()
	poll.Until(w.t, "the node to leave both", func() bool {
		return w.endpoints() == "node1=172.30.0.11 node2=172.30.0.12" &&
			w.slice("minato-ingress-ipv6") == "six=fd00:172:30::14"
	})
	if err := w.client.NetworkingV1().Ingresses("default").Delete(t.Context(), "site",
		metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "both slices to go",
		func() bool { return w.endpoints() == "none" && w.slice("minato-ingress-ipv6") == "none" })
}

func TestAServiceOfTheNameThatIsNotOursIsLeftAlone(t *testing.T) {
	theirs := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: ProxyService.Namespace, Name: ProxyService.Name},
		Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.7"}}
	w := newIngressWorld(t, theirs)
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "the status", func() bool { return w.addresses("site") == "172.30.0.11 172.30.0.12" })
	if w.endpoints() != "none" {
		t.Error("it has got endpoints")
	}
	if err := w.client.NetworkingV1().Ingresses("default").Delete(t.Context(), "site",
		metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "a round without Ingress", func() bool {
		s := w.builder.Current()
		return s.Ingress(model.IngressName{Namespace: "default", Name: "site"}) == nil &&
			slices.ContainsFunc(w.board.Entries(), func(e status.Entry) bool {
				return e.Component == IngressComponent && e.AppliedRevision >= s.Revision
			})
	})
	if _, err := w.client.CoreV1().Services(ProxyService.Namespace).Get(t.Context(), ProxyService.Name,
		metav1.GetOptions{}); err != nil {
		t.Error(err)
	}
}

func TestStatusIsTheLoadBalancersAddressOrElseTheNodes(t *testing.T) {
	w := newIngressWorld(t)
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "addresses of nodes", func() bool { return w.addresses("site") == "172.30.0.11 172.30.0.12" })
	svc, err := w.client.CoreV1().Services(ProxyService.Namespace).Get(t.Context(), ProxyService.Name, metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	svc.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "172.30.0.200"}}
	if _, err := w.client.CoreV1().Services(ProxyService.Namespace).UpdateStatus(t.Context(), svc,
		metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the load balancer's address", func() bool { return w.addresses("site") == "172.30.0.200" })
	w.create(newAPIIngress("another", "minato"))
	poll.Until(w.t, "the same for a new Ingress", func() bool { return w.addresses("another") == "172.30.0.200" })
	w.create(newAPIIngress("theirs", "nginx"))
	w.create(newAPIIngress("last", "minato"))
	poll.Until(w.t, "a later Ingress", func() bool { return w.addresses("last") == "172.30.0.200" })
	if got := w.addresses("theirs"); got != "" {
		t.Errorf("an Ingress of another class has %s", got)
	}
}

func TestProblemsAreToldOnceWhenTheyLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newIngressWorld(t)
		w.create(newAPIIngress("site", "minato"))
		const want = "Warning NotAsWritten there is no Service default/web"
		select {
		case e := <-w.events:
			if !strings.HasPrefix(e, want) {
				t.Errorf("told %q", e)
			}
		case <-time.After(time.Minute):
			t.Fatal("nothing is told")
		}
		w.create(newAPIIngress("second", "minato")) // makes more rounds
		web := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
			Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.8", Ports: []corev1.ServicePort{{Port: 80}}}}
		if _, err := w.client.CoreV1().Services("default").Create(t.Context(), web, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		select {
		case e := <-w.events:
			if !strings.Contains(e, "the default backend of rules without a host is that of the older Ingress") {
				t.Errorf("told of what did not last, or twice: %q", e)
			}
		case <-time.After(time.Minute):
			t.Fatal("the second Ingress is not told")
		}
	})
}

func TestAnIngressThatChangesToAnotherClassLosesItsAddresses(t *testing.T) {
	w := newIngressWorld(t)
	w.create(newAPIIngress("site", "minato"))
	w.create(newAPIIngress("stays", "minato"))
	poll.Until(w.t, "addresses", func() bool { return w.addresses("site") != "" && w.addresses("stays") != "" })
	moved, err := w.client.NetworkingV1().Ingresses("default").Get(t.Context(), "site", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	other := "nginx"
	moved.Spec.IngressClassName = &other
	if _, err := w.client.NetworkingV1().Ingresses("default").Update(t.Context(), moved,
		metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the status to be empty", func() bool { return w.addresses("site") == "" })
	theirs := newAPIIngress("theirs", "nginx")
	theirs.Status.LoadBalancer.Ingress = []networkingv1.IngressLoadBalancerIngress{{IP: "192.0.2.7"}}
	w.create(theirs)
	w.create(newAPIIngress("last", "minato"))
	poll.Until(w.t, "a later round", func() bool { return w.addresses("last") != "" })
	if w.addresses("theirs") != "192.0.2.7" || w.addresses("stays") == "" {
		t.Errorf("theirs %q, stays %q", w.addresses("theirs"), w.addresses("stays"))
	}
}

func TestTheStatusRecordsAHostThatAnotherNamespaceHadFirst(t *testing.T) {
	withHost := func(namespace, host string, year int) *networkingv1.Ingress {
		i := newAPIIngress("web", "minato")
		i.Namespace = namespace
		i.CreationTimestamp = metav1.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
		i.Spec.Rules = []networkingv1.IngressRule{{Host: host}}
		return i
	}
	w := newIngressWorld(t, withHost("default", "other.test", 2020), withHost("shop", "shop.test", 2022))
	poll.Until(w.t, "an address", func() bool { return w.addresses("web") != "" })
	lostHosts := func(namespace string) string {
		name := model.IngressName{Namespace: namespace, Name: "web"}
		return strings.Join(w.builder.Current().Ingress(name).LostHosts(), " ")
	}

	ingresses := w.client.NetworkingV1().Ingresses
	patch := []byte(`{"spec": {"rules": [{"host": "shop.test"}]}}`)
	_, err := ingresses("default").Patch(t.Context(), "web", types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the record", func() bool { return lostHosts("default") == "shop.test" })
	if got := lostHosts("shop"); got != "" {
		t.Errorf("the owner has lost %s", got)
	}

	if err := ingresses("shop").Delete(t.Context(), "web", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the record's removal", func() bool { return lostHosts("default") == "" })
}
