//go:build linux

package agent_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"minato/internal/dns/server"
	"minato/test/kit/fakeapi"
	"minato/test/kit/load"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func servicePort(name string, protocol corev1.Protocol, port, target int32) corev1.ServicePort {
	return corev1.ServicePort{Name: name, Protocol: protocol, Port: port, TargetPort: intstr.FromInt32(target)}
}

// useSource makes the client pod send from an address outside of its Node's podCIDR.
func (w *world) useSource(addr string) {
	netnstest.Shell(w.t, w.pod, "ip address add "+addr+"/32 dev eth0")
	netnstest.Shell(w.t, w.node, "ip route add "+addr+" dev pod")
	netnstest.Shell(w.t, w.pod, "ip route replace default via "+nodeAddr+" dev eth0 onlink src "+addr)
}

func corefile(text string) *corev1.ConfigMap {
	return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "coredns"},
		Data: map[string]string{"Corefile": text}}
}

func exchange(c net.Conn) error {
	conn := &dns.Conn{Conn: c}
	if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return err
	}
	if err := conn.WriteMsg(new(dns.Msg).SetQuestion(webName, dns.TypeA)); err != nil {
		return err
	}
	m, err := conn.ReadMsg()
	if err == nil && len(m.Answer) != 1 {
		return fmt.Errorf("the answer is %v", m)
	}
	return err
}

// keepAsking asks on one socket, as nginx and NodeLocal DNSCache do. Like the cache, it connects again only after a
// clean end of the stream. Over UDP it lets one query be lost: the proxy may delete the flow while the reply is under
// way.
func (w *world) keepAsking(network string) func(context.Context) {
	return func(ctx context.Context) {
		for lost := 0; ctx.Err() == nil; {
			c, err := w.pod.DialContext(context.Background(), network, dnsAt)
			if err != nil {
				w.t.Errorf("connect over %s: %v", network, err)
				return
			}
			for err == nil && ctx.Err() == nil {
				time.Sleep(5 * time.Millisecond)
				err = exchange(c)
			}
			c.Close()
			if timeout, ok := err.(net.Error); ok && timeout.Timeout() && network == "udp" && lost == 0 {
				lost++
			} else if err != nil && err != io.EOF {
				w.t.Errorf("a query on an open %s socket: %v", network, err)
				return
			}
		}
	}
}

func TestDNSPods(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	w.useSource("203.0.113.7")
	w.start()
	service := w.addPodService("kube-system", "kube-dns", dnsAt, servicePort("dns", corev1.ProtocolUDP, 53, 53),
		servicePort("dns-tcp", corev1.ProtocolTCP, 53, 53))
	a := w.newAccount()
	a.forbid("endpointslices")
	w.api.Set(corefile(". {\n  forward\n}"))
	old := w.startPod(2, a, "--workload=dns")
	old.awaitStatus("10256/livez", http.StatusOK)
	if got := old.probe("10256/readyz"); got != http.StatusServiceUnavailable {
		t.Errorf("without EndpointSlices, /readyz has status %d", got)
	}
	a.forbid("")
	poll.OK(t, func() error {
		if got := w.get(old.addr + ":10256/readyz"); !strings.Contains(got, "the Corefile has an error") {
			return fmt.Errorf("with a broken Corefile, /readyz says %q", got)
		}
		return nil
	})
	if c, err := w.pod.DialContext(t.Context(), "tcp", old.addr+":53"); err == nil {
		c.Close()
		t.Error("the pod takes queries without a valid Corefile")
	}
	w.api.Set(corefile(".:53 {\n health {\n lameduck 1s\n }\n" +
		" ready :8282\n prometheus :9253\n kubernetes cluster.local\n}"))
	next := w.startPod(3, a, "--workload=dns")
	for _, at := range []string{"10256/readyz", "8080/health", "8282/ready", "9153/metrics", "9253/metrics"} {
		old.awaitStatus(at, http.StatusOK)
	}
	next.awaitStatus("10256/readyz", http.StatusOK)
	a.usesOnly(t, "kube-system/minato-dns", "services", "endpointslices", "namespaces", "configmaps")

	q := &load.Questions{From: load.Source{NS: w.pod, DNS: old.addr + ":53"},
		Names: map[string]string{webName: netip.MustParseAddrPort(vip).Addr().String()}}
	if err := q.Ask(webName); err != nil {
		t.Errorf("a pod in a public range gets %v", err)
	}
	for i := range 200 { // a cache has a connection for each query in progress
		c, err := w.pod.DialContext(t.Context(), "tcp", next.addr+":53")
		if err == nil {
			defer c.Close()
			err = exchange(c)
		}
		if err != nil {
			t.Fatalf("connection %d of one client: %v", i+1, err)
		}
	}

	w.silentNodeIsLeftOut(q.From)

	service.set(old.endpoint(true, false))
	w.endpoints(two) // the agent gets this after the endpoints of DNS
	w.eventually(two)
	q.From.DNS = dnsAt
	eventuallyAnswers(t, q)
	service.replace(old, next, q.Run, w.keepAsking("udp"), w.keepAsking("tcp"))
	if len(q.Lost) > 0 {
		t.Errorf("during the rollout %d of %d queries were lost; the first: %v", len(q.Lost), q.Asked, q.Lost[0])
	}
}

func TestADNSContainerThatRestartsWithoutTheAPIAnswersAsBefore(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	w.api.Set(corefile(".:53 {\n kubernetes cluster.local\n hosts {\n 192.0.2.7 nas.example\n fallthrough\n }\n}"))
	a := w.newAccount()
	state := filepath.Join(filepath.Dir(a.kubeconfig), "state")
	if err := cmp.Or(os.Mkdir(state, 0o700), os.Chown(state, 65532, 65532)); err != nil {
		t.Fatal(err)
	}
	first := w.startPod(2, a, "--workload=dns", "--state-dir="+state)
	poll.OK(t, func() error { _, err := os.Stat(filepath.Join(state, "names")); return err })
	first.Stop(os.Kill)
	a.forbid("services")
	second := w.startPod(3, a, "--workload=dns", "--state-dir="+state)
	q := &load.Questions{From: load.Source{NS: w.node, DNS: second.addr + ":53"},
		Names: map[string]string{webName: netip.MustParseAddrPort(vip).Addr().String(), "nas.example.": "192.0.2.7"}}
	for name := range q.Names {
		poll.OK(t, func() error { return q.Ask(name) })
	}
	second.awaitStatus("10256/readyz", http.StatusServiceUnavailable) // so a pod that alone lacks the API gets no queries
}

func TestAForbiddenWatchOfPodsAffectsOnlyTheirNames(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	w.api.Set(corefile(".:53 {\n autopath @kubernetes\n kubernetes cluster.local {\n pods verified\n }\n}"),
		&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "shop"}},
		&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "db"},
			Status: corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: "10.244.7.7"}}}})
	a := w.newAccount()
	a.forbid("pods")
	pod := w.startPod(2, a, "--workload=dns", "--dns-watch-pods")
	pod.awaitStatus("10256/readyz", http.StatusOK)
	expect := func(name, want string) error {
		addrs, err := server.LookupAddrs(t.Context(), w.node, netip.MustParseAddrPort(pod.addr+":53"), name)
		if got := fmt.Sprint(addrs, err); got != want {
			return fmt.Errorf("%s: got %s, want %s", name, got, want)
		}
		return nil
	}
	if err := cmp.Or(expect(webName, fmt.Sprintf("[%s] <nil>", netip.MustParseAddrPort(vip).Addr())),
		expect("no.shop.svc.cluster.local", "[] <nil>"),
		expect("10-244-7-7.shop.pod.cluster.local", "[] SERVFAIL")); err != nil {
		t.Error(err)
	}
	a.forbid("")
	poll.OK(t, func() error {
		return cmp.Or(expect("10-244-7-7.shop.pod.cluster.local", "[10.244.7.7] <nil>"),
			expect("10-244-7-8.shop.pod.cluster.local", "[] <nil>"), expect("10-244-7-7.default.pod.cluster.local", "[] <nil>"))
	})
}

// silentNodeIsLeftOut checks that a DNS pod follows the Lease of the agents.
func (w *world) silentNodeIsLeftOut(from load.Source) {
	slice, nodes := fakeapi.EndpointSlice("headless", 8080, "10.244.8.1", "10.244.9.1"), []string{"node8", "node9"}
	for i := range nodes {
		slice.Endpoints[i].NodeName = &nodes[i]
	}
	w.api.Set(slice, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "headless"},
		Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, Ports: []corev1.ServicePort{{Port: 80}}}},
		&coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: "minato-system", Name: "minato-nodes",
			Annotations: map[string]string{"minato.io/silent-nodes": "node9"}},
			Spec: coordinationv1.LeaseSpec{RenewTime: &metav1.MicroTime{Time: time.Now()}}})
	poll.OK(w.t, func() error {
		got, err := server.LookupAddrs(w.t.Context(), from.NS, netip.MustParseAddrPort(from.DNS),
			"headless.default.svc.cluster.local.")
		if fmt.Sprint(got) != "[10.244.8.1]" {
			return fmt.Errorf("while node9 is silent, the answer is %v, %v", got, err)
		}
		return nil
	})
}

func TestAgentsAnswerPodsOutsideOfTheirNodesRange(t *testing.T) {
	t.Parallel()
	w, q := newWorldWithDNS(t)
	w.start("--components", "proxy,dns", "--cluster-cidr", "198.51.100.0/24")
	w.eventually(one) // a query before the rules are there would wait for its timeout
	eventuallyAnswers(t, q)
	q.From.DNS = nodeAddr + ":10053"
	for _, source := range []string{"100.64.0.5", "198.51.100.5"} {
		w.useSource(source)
		netnstest.Shell(t, w.pod, "ip route replace "+nodeAddr+" dev eth0 src "+source)
		if err := q.Ask(webName); err != nil {
			t.Errorf("a pod with the address %s gets %v", source, err)
		}
	}
}

const frontAt = "10.96.0.9:80"

// post sends a request that no client would repeat by itself.
func post(c *http.Client, host, path string) (string, error) {
	r, err := http.NewRequest(http.MethodPost, "http://"+frontAt+path, strings.NewReader("body"))
	if err != nil {
		return "", err
	}
	r.Host = host
	response, err := c.Do(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return fmt.Sprintf("%d %s", response.StatusCode, body), err
}

func TestIngressPods(t *testing.T) {
	t.Parallel()
	w := newIngressWorld(t)
	w.useSource("100.64.0.5")
	w.start()
	service := w.addPodService("minato-system", "minato-ingress-inner", frontAt,
		servicePort("http", corev1.ProtocolTCP, 80, 10080))
	a, args := w.newAccount(), []string{"--workload=ingress", "--ingress-class=inner"}
	a.forbid("secrets")
	old := w.startPod(2, a, args...)
	old.awaitStatus("10256/livez", http.StatusOK)
	if got := old.probe("10256/readyz"); got != http.StatusServiceUnavailable {
		t.Errorf("without Secrets, /readyz has status %d", got)
	}
	a.forbid("")
	next := w.startPod(3, a, args...)
	for _, p := range []*workloadPod{old, next} {
		p.awaitStatus("10256/readyz", http.StatusOK)
	}
	if got := old.probe("10080/"); got != http.StatusNotFound {
		t.Errorf("without an Ingress of its class, the pod answers with status %d", got)
	}

	class, local := "inner", corev1.ServiceInternalTrafficPolicyLocal
	own := w.ingress("own", "", newHost)
	own.Spec.IngressClassName, own.Spec.TLS = &class, nil
	w.api.Set(&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: class},
		Spec: networkingv1.IngressClassSpec{Controller: "minato.io/ingress"}}, own,
		// Its endpoint is on no node of the pods. ingress-nginx uses it anyway.
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: site(0)},
			Spec: corev1.ServiceSpec{ClusterIP: "10.96.1.1", InternalTrafficPolicy: &local,
				Ports: []corev1.ServicePort{{Port: 80}}}},
		fakeapi.EndpointSlice(site(0), firstPort, one))
	service.set(old.endpoint(true, false))
	client := func(keepAlive bool) *http.Client {
		return &http.Client{Timeout: time.Minute,
			Transport: &http.Transport{DisableKeepAlives: !keepAlive, DialContext: w.pod.DialContext}}
	}
	request := func(c *http.Client) error {
		if got, err := post(c, newHost, "/"+site(0)); got != "200 "+site(0)+"?body" {
			return fmt.Errorf("the answer is %q, %v", got, err)
		}
		return nil
	}
	poll.OK(t, func() error { return request(&http.Client{Timeout: time.Second, Transport: client(false).Transport}) })
	if got, err := post(client(false), plainHost, "/"+site(0)); !strings.HasPrefix(got, "404") {
		t.Errorf("an Ingress of another class gets %q, %v", got, err)
	}
	poll.OK(t, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		if len(a.patches) != 1 || !strings.Contains(a.patches["own"], `"10.96.0.9"`) {
			return fmt.Errorf("the statuses are %v", a.patches)
		}
		return nil
	})
	a.usesOnly(t, "minato-system/minato-ingress-inner", "services", "endpointslices", "ingresses",
		"ingressclasses", "secrets", "namespaces", "customresourcedefinitions", "gatewayclasses", "gateways", "listenersets",
		"httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes", "referencegrants", "backendtlspolicies",
		"securitypolicies", "clienttrafficpolicies", "trafficpolicies", "agentgatewaypolicies", "authorizationpolicies",
		"requestauthentications", "authpolicies", "gcpbackendpolicies", "routeoptions", "accesscontrolpolicies",
		"iamauthpolicies", "listenerpolicies", "oidcpolicies", "gcpauthzpolicies", "virtualhostoptions", "snippetspolicies",
		"backendtrafficpolicies", "clientsettingspolicies", "ratelimitpolicies", "envoyextensionpolicies")
	old.awaitStatus("10249/metrics", http.StatusOK)

	keepPosting := func(c *http.Client) func(context.Context) {
		return func(ctx context.Context) {
			for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				if err := request(c); err != nil {
					t.Errorf("during the rollout, %v", err)
					return
				}
			}
		}
	}
	service.replace(old, next, keepPosting(client(false)), keepPosting(client(true)))
}

func TestTheAgentOfTheNewLayoutReadsNothingOfDNSAndIngress(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.newAccount()
	w.start("--components", "proxy,loadbalancer", "--kubeconfig", a.kubeconfig)
	poll.OK(t, func() error {
		if !strings.Contains(fmt.Sprint(a.used()), "leases:kube-system/minato ") {
			return fmt.Errorf("the agent has requested %v, but not its Lease", a.used())
		}
		return nil
	})
	for _, resource := range a.used() {
		if resource == "secrets" || strings.HasPrefix(resource, "ingress") {
			t.Errorf("the agent requests %s", resource)
		}
	}
}
