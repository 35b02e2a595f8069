//go:build linux

package ingress_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// eventually waits until get returns a text that contains want.
func (w *world) eventually(want string, get func() string) {
	w.t.Helper()
	poll.OK(w.t, func() error {
		if got := get(); !strings.Contains(got, want) {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

// front returns the Service of a class; an empty one while there is none.
func (w *world) front(class string) *corev1.Service {
	name := model.ClassService(class)
	svc, err := w.api.CoreV1().Services(name.Namespace).Get(w.t.Context(), name.Name, metav1.GetOptions{})
	if err != nil {
		return new(corev1.Service)
	}
	return svc
}

func (w *world) changeFront(class string, change func(*corev1.Service)) {
	w.t.Helper()
	svc := w.front(class)
	change(svc)
	if _, err := w.api.CoreV1().Services(svc.Namespace).Update(w.t.Context(), svc, metav1.UpdateOptions{}); err != nil {
		w.t.Fatal(err)
	}
}

// endpoints waits until the Service of a class has an endpoint, and returns its ports by their names.
func (w *world) endpoints(class string) (ports map[string]int32) {
	w.t.Helper()
	name := model.ClassService(class)
	w.eventually(nodeAddr, func() string {
		all, err := w.api.DiscoveryV1().EndpointSlices(name.Namespace).List(w.t.Context(),
			metav1.ListOptions{LabelSelector: "kubernetes.io/service-name=" + name.Name})
		if err != nil || len(all.Items) == 0 {
			return fmt.Sprint("no slice: ", err)
		}
		ports = map[string]int32{}
		for _, p := range all.Items[0].Ports {
			ports[*p.Name] = *p.Port
		}
		return fmt.Sprint(all.Items[0].Endpoints)
	})
	return ports
}

// statusOf returns the addresses and host names in the status of an Ingress.
func (w *world) statusOf(name string) func() string {
	return func() string {
		i, err := w.api.NetworkingV1().Ingresses("default").Get(w.t.Context(), name, metav1.GetOptions{})
		if err != nil {
			return err.Error()
		}
		var all []string
		for _, a := range i.Status.LoadBalancer.Ingress {
			all = append(all, a.IP+a.Hostname)
		}
		return fmt.Sprint(all)
	}
}

// visit is one request on a new connection to a port of the node.
type visit struct {
	port   int32
	from   string // default: the node
	before string // sent first
	sni    string // empty: no TLS
	host   string
}

func (w *world) connect(v visit) (c net.Conn, err error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(v.from)}}
	err = w.node.Do(func() (err error) {
		c, err = dialer.DialContext(context.Background(), "tcp", fmt.Sprint(nodeAddr, ":", v.port))
		return err
	})
	if err != nil {
		return nil, err
	}
	c.SetDeadline(time.Now().Add(wait))
	if io.WriteString(c, v.before); v.sni != "" {
		c = tls.Client(c, &tls.Config{ServerName: v.sni, InsecureSkipVerify: true}) // tests look at the certificate
	}
	return c, nil
}

// answer returns a function for the status and the first word of the body, which names the backend, or "closed".
func (w *world) answer(v visit) func() string {
	return func() string {
		c, err := w.connect(v)
		if err != nil {
			return err.Error()
		}
		defer c.Close()
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", v.host)
		response, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			return "closed"
		}
		body, _ := io.ReadAll(response.Body)
		word, _, _ := strings.Cut(string(body), " ")
		return fmt.Sprint(response.StatusCode, " ", word)
	}
}

func (w *world) expect(want string, v visit) {
	w.t.Helper()
	if got := w.answer(v)(); !strings.HasPrefix(got, want) {
		w.t.Errorf("%+v: got %q, want %q", v, got, want)
	}
}

// settings takes over classes without ConfigMaps. Each setting is a flag or a key, with its class before it.
func settings(classes string, all ...string) model.IngressPolicy {
	p := model.IngressPolicy{TakeOverClass: classes, TakeOverConfigMap: "none"}
	for _, s := range all {
		if strings.Contains(s, ":--") {
			p.TakeOverFlags += s + "\n"
		} else {
			p.TakeOverDefaults += s + "\n"
		}
	}
	return p
}

func inNamespace(namespace string, i *networkingv1.Ingress) *networkingv1.Ingress {
	i.Namespace = namespace
	return i
}
