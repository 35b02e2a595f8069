//go:build linux

// Package ingress_test creates Ingresses in an API, and sends requests to the HTTP proxy of a node. The status of the
// Ingresses is written too.
package ingress_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/route"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
	"minato/test/kit/netnstest"
)

const (
	nodeAddr = "172.30.0.11"
	wait     = time.Minute
)

// world is an API, and a node whose proxy serves the Ingresses in it. Pods have addresses in the node's namespace.
type world struct {
	t      *testing.T
	node   netns.NS
	api    *fake.Clientset
	source *source.Builder
	pods   int
}

func newWorld(t *testing.T) *world { return newWorldWith(t, model.IngressPolicy{}) }

// newWorldWith has the objects before minato starts.
func newWorldWith(t *testing.T, policy model.IngressPolicy, all ...runtime.Object) *world {
	w := &world{t: t, node: netnstest.NewNamespace(t, "node")}
	netnstest.Run(t, w.node, "ip", "address", "add", nodeAddr+"/32", "dev", "lo")
	netnstest.Run(t, w.node, "ip", "route", "add", "local", "10.244.1.0/24", "dev", "lo")
	w.api = fake.NewClientset(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "default"}},
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}, Status: corev1.NodeStatus{
			Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}})
	w.add(all...)

	certificate, err := proxy.LoadOrCreateCertificate(filepath.Join(t.TempDir(), "default.pem"))
	if err != nil {
		t.Fatal(err)
	}
	objects, board, log, listening := source.NewBuilder(), new(status.Board), slog.New(slog.DiscardHandler), wake.New()
	w.source = objects
	objects.Update(func(b *source.Batch) { b.Restrictions.IngressPolicy = policy })
	node := model.Node{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr(nodeAddr)}}
	server, err := proxy.New(proxy.Config{Netns: w.node, Addrs: node.Addrs, DefaultCertificate: certificate, Log: log,
		AccessLogWriter: io.Discard, OnChange: listening.Notify})
	if err != nil {
		t.Fatal(err)
	}
	writer := statuswriter.NewIngressWriter(statuswriter.IngressConfig{
		API: statuswriter.API{Client: w.api, Source: objects, Board: board, Log: log,
			Events: record.NewFakeRecorder(1000)},
		ProxyPorts: func(string) (route.Ports, bool) { return server.ListenPorts() }, Changed: listening,
		ReportDelay: time.Millisecond, ListensOnTargetPort: func(_ string, port uint16) (bool, bool) {
			return server.ListensOnTargetPort(port)
		},
	})
	loop := apply.New(apply.Config{Source: objects, Node: node, Publishers: []apply.Publisher{server}, Board: board, Log: log})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{server.Run, loop.Run, writer.Run,
		func(ctx context.Context) error { return kube.Run(ctx, w.api, objects, kube.WatchAll) }} {
		running.Go(func() {
			if err := run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(func() { cancel(); running.Wait() })
	return w
}

// add creates objects in the API.
func (w *world) add(all ...runtime.Object) {
	w.t.Helper()
	for _, o := range all {
		if err := w.api.Tracker().Add(o); err != nil {
			w.t.Fatal(err)
		}
	}
}

// serve creates a Service with port 8080, named http, and as many pods. They answer with the name of the Service, their
// own address, and the request. The Service is written as for object.
func (w *world) serve(service string, pods int) {
	w.t.Helper()
	name, port := "http", int32(8080)
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4, ObjectMeta: object(service),
		Ports: []discoveryv1.EndpointPort{{Name: &name, Port: &port}}}
	slice.Labels = map[string]string{discoveryv1.LabelServiceName: slice.Name}
	for range pods {
		w.pods++
		address := fmt.Sprint("10.244.1.", w.pods)
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{address}})
		l, err := w.node.Listen(w.t.Context(), "tcp", address+":8080")
		if err != nil {
			w.t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(rw, "%s %s: %s %s%s %s %s", service, address, r.Method, r.Host, r.RequestURI, r.Proto, r.UserAgent())
		})}
		go server.Serve(l) // until it is closed
		w.t.Cleanup(func() { server.Close() })
	}
	w.add(slice, &corev1.Service{ObjectMeta: object(service), Spec: corev1.ServiceSpec{
		ClusterIP: fmt.Sprint("10.96.0.", w.pods), Ports: []corev1.ServicePort{{Name: name, Port: port}}}})
}

// object reads NAME or NAMESPACE/NAME.
func object(name string) metav1.ObjectMeta {
	if namespace, rest, found := strings.Cut(name, "/"); found {
		return metav1.ObjectMeta{Namespace: namespace, Name: rest}
	}
	return metav1.ObjectMeta{Namespace: "default", Name: name}
}

// newIngress has rules, written "HOST TYPE PATH SERVICE".
func newIngress(name, class string, rules ...string) *networkingv1.Ingress {
	i := &networkingv1.Ingress{ObjectMeta: object(name), Spec: networkingv1.IngressSpec{IngressClassName: &class}}
	for _, r := range rules {
		f := strings.Fields(r)
		kind := networkingv1.PathType(f[1])
		paths := []networkingv1.HTTPIngressPath{{Path: f[2], PathType: &kind, Backend: *backend(f[3])}}
		i.Spec.Rules = append(i.Spec.Rules, networkingv1.IngressRule{Host: f[0],
			IngressRuleValue: networkingv1.IngressRuleValue{HTTP: &networkingv1.HTTPIngressRuleValue{Paths: paths}}})
	}
	return i
}

func backend(service string) *networkingv1.IngressBackend {
	return &networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: service,
		Port: networkingv1.ServiceBackendPort{Number: 8080}}}
}

// addresses returns those in the status of an Ingress.
func (w *world) addresses(name string) (all []string) {
	w.t.Helper()
	i, err := w.api.NetworkingV1().Ingresses("default").Get(w.t.Context(), name, metav1.GetOptions{})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, a := range i.Status.LoadBalancer.Ingress {
		all = append(all, a.IP)
	}
	return all
}

// exposed waits until the status of an Ingress has an address.
func (w *world) exposed(name string) {
	w.t.Helper()
	for deadline := time.Now().Add(wait); !slices.Equal(w.addresses(name), []string{nodeAddr}); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			w.t.Fatalf("the status of Ingress %s has addresses %v", name, w.addresses(name))
		}
	}
}

// send sends a request to the proxy, whatever host it is for, and follows redirects. The body is read. Headers are
// written "Name: value".
func (w *world) send(method, url string, headers ...string) (*http.Response, string) {
	w.t.Helper()
	client := http.Client{Timeout: wait, Transport: &http.Transport{DisableKeepAlives: true, DisableCompression: true,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, // a test looks at the certificate
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(address)
			return w.node.DialContext(ctx, network, net.JoinHostPort(nodeAddr, port))
		}}}
	request, err := http.NewRequestWithContext(w.t.Context(), method, url, nil)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Add(name, value)
	}
	response, err := client.Do(request)
	if err != nil {
		w.t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		w.t.Fatal(err)
	}
	return response, string(body)
}
