//go:build linux

package agent_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"testing"
	"time"

	"golang.org/x/net/websocket"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

const (
	secureHost, plainHost, newHost = "secure.example.com", "plain.example.com", "new.example.com"

	stableSites = 20   // Services with one server for all addresses, so that all endpoints are right
	firstPort   = 9000 // of these servers
)

// ingressWorld has an Ingress with a path for each Service, and can change everything behind it.
type ingressWorld struct {
	*world
	services    []string // that have a path
	deployments []*deployment
	pods        int // that have been started
	marks       int // see caughtUp
}

func site(i int) string { return fmt.Sprint("site", i) }

func newIngressWorld(t *testing.T) *ingressWorld {
	w := &ingressWorld{world: newWorld(t)}
	netnstest.Shell(t, w.pod, "ip route add local 10.244.1.0/24 dev lo")
	for i := range stableSites {
		w.addService(site(i))
		w.api.Set(fakeapi.EndpointSlice(site(i), firstPort+int32(i), one))
		server, err := w.serve(site(i), fmt.Sprintf(":%d", firstPort+i))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { server.Close() })
	}
	for _, name := range []string{"blog", "shop"} {
		w.addService(name)
		d := &deployment{world: w, service: name}
		t.Cleanup(d.close)
		for range 3 {
			if err := d.addPod(); err != nil {
				t.Fatal(err)
			}
		}
		w.deployments = append(w.deployments, d)
	}
	w.addService("mark")
	class := "minato"
	w.api.Set(&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: class},
		Spec: networkingv1.IngressClassSpec{Controller: "minato.io/ingress"}}, w.ingress("all", "", secureHost, plainHost))
	return w
}

// addService makes a Service with a path.
func (w *ingressWorld) addService(name string) {
	w.services = append(w.services, name)
	w.api.Set(&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
		Spec: corev1.ServiceSpec{ClusterIP: fmt.Sprint("10.96.1.", len(w.services)),
			Ports: []corev1.ServicePort{{Port: 80}}}})
}

// ingress leads from the path /NAME to each Service, and from /new to one more if extra is not empty.
func (w *ingressWorld) ingress(name, extra string, hosts ...string) *networkingv1.Ingress {
	prefix, class, rule := networkingv1.PathTypePrefix, "minato", new(networkingv1.HTTPIngressRuleValue)
	add := func(path, service string) {
		rule.Paths = append(rule.Paths, networkingv1.HTTPIngressPath{Path: path, PathType: &prefix,
			Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: service,
				Port: networkingv1.ServiceBackendPort{Number: 80}}}})
	}
	for _, service := range w.services {
		add("/"+service, service)
	}
	if extra != "" {
		add("/new", extra)
	}
	o := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
		Spec: networkingv1.IngressSpec{IngressClassName: &class,
			TLS: []networkingv1.IngressTLS{{Hosts: []string{secureHost}, SecretName: "certificate"}}}}
	for _, h := range hosts {
		o.Spec.Rules = append(o.Spec.Rules, networkingv1.IngressRule{Host: h,
			IngressRuleValue: networkingv1.IngressRuleValue{HTTP: rule}})
	}
	return o
}

// certificate is a Secret with a new certificate for secureHost.
func certificate(serial int64) (*corev1.Secret, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(serial), DNSNames: []string{secureHost},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "certificate"},
		Type: corev1.SecretTypeTLS, Data: map[string][]byte{
			corev1.TLSCertKey:       pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
			corev1.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})}}, err
}

// serve starts a server that answers with the name of its Service, the query and the body. WebSockets get back what they
// send.
func (w *ingressWorld) serve(service, address string) (*http.Server, error) {
	l, err := w.pod.Listen(context.Background(), "tcp", address)
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.Handle("/"+service+"/socket", websocket.Handler(func(c *websocket.Conn) { _, _ = io.Copy(c, c) }))
	mux.HandleFunc("/", func(rw http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprintf(rw, "%s?%s%s", service, r.URL.RawQuery, body)
	})
	server := &http.Server{Handler: mux}
	go server.Serve(l) // returns when the server is closed
	return server, nil
}

// deployment is a Service whose pods are replaced.
type deployment struct {
	world   *ingressWorld
	service string
	pods    []pod
}

type pod struct {
	endpoint discoveryv1.Endpoint
	server   *http.Server
}

// addPod starts a pod. Its address was that of another pod, of any Deployment, some time ago.
func (d *deployment) addPod() error {
	const first, addresses = 10, 20
	address := fmt.Sprint("10.244.1.", first+d.world.pods%addresses)
	d.world.pods++
	server, err := d.world.serve(d.service, address+":8080")
	if err != nil {
		return err
	}
	d.pods = append(d.pods, pod{discoveryv1.Endpoint{Addresses: []string{address},
		TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: "default", Name: fmt.Sprint("pod", d.world.pods)}}, server})
	d.publish()
	return nil
}

func (d *deployment) publish() {
	slice := fakeapi.EndpointSlice(d.service, 8080)
	for _, p := range d.pods {
		slice.Endpoints = append(slice.Endpoints, p.endpoint)
	}
	d.world.api.Set(slice)
}

// replacePod does a step of a rolling update. The old pod ends as soon as the proxy knows that it is terminating; most
// pods wait a few seconds instead.
func (d *deployment) replacePod() error {
	if err := d.addPod(); err != nil {
		return err
	}
	old, yes, no := &d.pods[0], true, false
	old.endpoint.Conditions = discoveryv1.EndpointConditions{Ready: &no, Serving: &yes, Terminating: &yes}
	d.publish()
	if err := d.world.caughtUp(); err != nil {
		return err
	}
	if err := old.server.Shutdown(context.Background()); err != nil {
		return fmt.Errorf("end a pod: %w", err)
	}
	d.pods = d.pods[1:]
	d.publish()
	return nil
}

func (d *deployment) close() {
	for _, p := range d.pods {
		p.server.Close()
	}
}

// caughtUp returns when the proxy has all endpoints that were set before: it does when it uses those that are set now.
func (w *ingressWorld) caughtUp() error {
	w.marks++
	to := w.marks % stableSites
	w.api.Set(fakeapi.EndpointSlice("mark", firstPort+int32(to), one))
	return w.awaitAnswer(plainHost+"/mark", "200 "+site(to)+"?")
}
