//go:build linux

package ingress_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/test/kit/netnstest"
)

func TestEachFurtherClassHasOnlyItsOwnHosts(t *testing.T) {
	w := newWorldWith(t, settings("nginx,inner,lab"),
		newIngress("own", "minato", "own.test Prefix / public"),
		newIngress("site", "nginx", "site.test Prefix / public"),
		newIngress("site-inside", "inner", "site.test Prefix / private", "wiki.test Prefix / private"),
		// It is the oldest one by its name, but the owners of hosts are those within a class.
		annotated(inNamespace("a", newIngress("lab", "lab", "wiki.test Prefix / none")), "temporal-redirect", "http://x.test"))
	w.serve("public", 1)
	w.serve("private", 1)
	inner, lab := w.endpoints("inner"), w.endpoints("lab")
	w.eventually("200 private", w.answer(visit{port: inner["http"], host: "wiki.test"}))
	w.eventually("200 public", w.answer(visit{port: 80, host: "own.test"}))
	for _, c := range []struct {
		http, https int32
		want        map[string]string
	}{
		{80, 443, map[string]string{"own.test": "200 public", "site.test": "200 public", "wiki.test": "404"}},
		{inner["http"], inner["https"], map[string]string{"own.test": "404", "site.test": "200 private", "wiki.test": "200 private"}},
		{lab["http"], lab["https"], map[string]string{"own.test": "404", "site.test": "404", "wiki.test": "302"}},
	} {
		for host, want := range c.want {
			w.expect(want, visit{port: c.http, host: host})
			for sni := range c.want {
				w.expect(want, visit{port: c.https, sni: sni, host: host})
			}
		}
	}

	moved := newIngress("site-inside", "lab", "site.test Prefix / private")
	if _, err := w.api.NetworkingV1().Ingresses("default").Update(t.Context(), moved, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	w.eventually("200 private", w.answer(visit{port: lab["http"], host: "site.test"}))
	w.expect("404", visit{port: inner["http"], host: "site.test"})
}

func TestAFurtherClassKeepsTheProtectionOfItsConfigMap(t *testing.T) {
	w := newWorldWith(t, model.IngressPolicy{TakeOverClass: "nginx,inner"},
		&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"},
			Data: map[string]string{"whitelist-source-range": "192.0.2.0/24"}},
		newIngress("office", "inner", "office.test Prefix / web"))
	w.expect("403", visit{port: w.endpoints("inner")["http"], host: "office.test"})
}

func TestTheStatusHasTheAddressOfTheClass(t *testing.T) {
	w := newWorldWith(t, settings("nginx,inner,edge", "edge:--publish-status-address=192.0.2.7,edge.example.com"),
		newIngress("site", "nginx", "site.test Prefix / web"), newIngress("wiki", "inner", "wiki.test Prefix / web"),
		newIngress("shop", "edge", "shop.test Prefix / web"))
	w.endpoints("inner")
	w.eventually("["+nodeAddr+"]", w.statusOf("site"))
	w.eventually("[192.0.2.7 edge.example.com]", w.statusOf("shop"))
	if got := w.statusOf("wiki")(); got != "[]" {
		t.Errorf("without an address of its Service, the status is %s", got)
	}
	w.changeFront("inner", func(s *corev1.Service) {
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "172.30.0.240"}}
	})
	w.eventually("[172.30.0.240]", w.statusOf("wiki"))
}

func TestUsersChooseTheAddressOfAClass(t *testing.T) {
	name := model.ClassService("inner")
	left := func(class string, annotations map[string]string) *corev1.Service {
		return &corev1.Service{Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer},
			ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: model.ClassService(class).Name,
				Labels: map[string]string{"app.kubernetes.io/managed-by": "minato-ingress"}, Annotations: annotations}}
	}
	pool := map[string]string{"metallb.io/address-pool": "office"}
	w := newWorldWith(t, settings("nginx,inner"), left("gone", nil), left("chosen", pool),
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name, Annotations: pool},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{
				{Name: "web", Port: 80, Protocol: corev1.ProtocolTCP}, {Name: "mine", Port: 81, Protocol: corev1.ProtocolTCP}}}})
	ports := func() (text string) {
		for _, p := range w.front("inner").Spec.Ports {
			text += fmt.Sprintf("%s:%d>%s ", p.Name, p.Port, &p.TargetPort)
		}
		return text + fmt.Sprint(w.front("inner").Annotations)
	}
	w.eventually("http:80>23800 mine:81>0 https:443>23801 map[metallb.io/address-pool:office]", ports)
	if got := fmt.Sprint(w.endpoints("inner")); got != "map[http:23800 https:23801]" {
		t.Errorf("the endpoints have the ports %s", got)
	}
	w.eventually(`"" "minato-ingress-chosen"`, func() string {
		return fmt.Sprintf("%q %q", w.front("gone").Name, w.front("chosen").Name)
	})
}

func TestClientsReachAClassOnlyThroughItsServiceAndItsRanges(t *testing.T) {
	const office, stranger, nodePort = "192.0.2.1", "198.51.100.1", 30080
	w := newWorldWith(t, settings("nginx,inner"),
		newIngress("site", "nginx", "site.test Prefix / web"), newIngress("wiki", "inner", "wiki.test Prefix / web"))
	w.serve("web", 1)
	target := w.endpoints("inner")["http"]
	for _, client := range []string{office, stranger} {
		netnstest.Run(t, w.node, "ip", "address", "add", client+"/32", "dev", "lo")
	}
	netnstest.Run(t, w.node, "nft", fmt.Sprintf("add table ip t; add chain ip t c { type nat hook output priority -100; }; "+
		"add rule ip t c tcp dport %d dnat to %s:%d", nodePort, nodeAddr, target))
	w.eventually("200 web", w.answer(visit{port: nodePort, from: stranger, host: "wiki.test"}))
	w.expect("closed", visit{port: target, from: stranger, host: "wiki.test"})

	w.changeFront("inner", func(s *corev1.Service) { s.Spec.LoadBalancerSourceRanges = []string{office + "/32"} })
	w.eventually("closed", w.answer(visit{port: nodePort, from: stranger, host: "wiki.test"}))
	w.expect("200", visit{port: nodePort, from: office, host: "wiki.test"})
	w.expect("200", visit{port: 80, from: stranger, host: "site.test"})
}

func TestTheProxyProtocolOfAClass(t *testing.T) {
	const balancer, other, header = "10.244.1.77", "10.244.1.78", "PROXY TCP4 192.0.2.1 192.0.2.2 1000 80\r\n"
	list := []string{"allowlist-source-range", "192.0.2.0/24"}
	w := newWorldWith(t, settings("nginx,inner", "use-proxy-protocol=true", "proxy-real-ip-cidr="+balancer+"/32"),
		newIngress("own", "minato", "own.test Prefix / web"), newIngress("site", "nginx", "site.test Prefix / web"),
		annotated(newIngress("admin", "nginx", "admin.test Prefix / web"), list...),
		annotated(newIngress("wiki", "inner", "wiki.test Prefix / web"), list...),
		newIngress("login", "inner", "login.test Prefix / web"),
		annotated(newIngress("app", "inner", "app.test Prefix / web"), "auth-url", "http://login.test/"))
	w.serve("web", 1)
	netnstest.Run(t, w.node, "nft", "add table ip t; add chain ip t c { type nat hook output priority -100; }; "+
		"add rule ip t c tcp dport 30080 dnat to "+nodeAddr+":23800; add rule ip t c tcp dport 30443 dnat to "+nodeAddr+":23801")
	w.endpoints("inner")
	w.eventually("200 web", w.answer(visit{port: 30080, from: balancer, before: header, host: "wiki.test"}))
	w.eventually("200 web", w.answer(visit{port: 80, from: balancer, host: "own.test"}))
	for _, c := range []struct {
		want string
		visit
	}{
		{"200", visit{port: 30443, from: balancer, before: header, sni: "wiki.test", host: "wiki.test"}},
		{"403", visit{port: 30080, from: other, before: header, host: "wiki.test"}},
		{"200", visit{port: 30080, from: other, before: header, host: "login.test"}},
		{"400", visit{port: 30080, from: other, host: "login.test"}},
		{"400", visit{port: 30080, from: balancer, host: "login.test"}},
		{"200", visit{port: 30080, from: balancer, before: header, host: "app.test"}},
		// The shared address expects no header, so a list would see the balancer.
		{"200", visit{port: 80, from: balancer, host: "site.test"}},
		{"503", visit{port: 80, from: balancer, host: "admin.test"}},
	} {
		w.expect(c.want, c.visit)
	}
}

func TestTheTimeoutsOfAClassEndItsConnections(t *testing.T) {
	const get = "GET / HTTP/1.1\r\nHost: wiki.test\r\n"
	for _, c := range []struct{ setting, sent, want string }{
		{"keep-alive=1", get + "\r\n", "HTTP/1.1 200"},
		{"client-header-timeout=1", get, ""},
		{"client-body-timeout=1", get + "Content-Length: 5\r\n\r\nab", "HTTP/1.1 408"},
	} {
		t.Run(c.setting, func(t *testing.T) {
			t.Parallel()
			w := newWorldWith(t, settings("nginx,inner", "inner:"+c.setting), newIngress("wiki", "inner", "wiki.test Prefix / web"))
			w.serve("web", 1)
			v := visit{port: w.endpoints("inner")["http"], host: "wiki.test"}
			w.eventually("200 web", w.answer(v))
			v.before = c.sent
			conn, err := w.connect(v)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(45 * time.Second)) // the defaults are longer
			if got, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(got), c.want) {
				t.Errorf("got %q and %v, want %q and the end of the connection", got, err, c.want)
			}
		})
	}
}

// selfSigned returns Secret NAME/tls, with a certificate for NAME.example.
func selfSigned(t *testing.T, name string) *corev1.Secret {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{name + ".example"},
		NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, _ := x509.MarshalPKCS8PrivateKey(key)
	return &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: name, Name: "tls"}, Type: corev1.SecretTypeTLS,
		Data: map[string][]byte{
			"tls.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
			"tls.key": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})}}
}

func TestTheHandshakeHasTheSettingsOfTheClass(t *testing.T) {
	policy := settings("nginx,inner", "nginx:--default-ssl-certificate=outer/tls",
		"inner:--default-ssl-certificate=inner/tls", "inner:use-http2=false")
	policy.DefaultCertificate = model.ObjectName{Namespace: "general", Name: "tls"}
	w := newWorldWith(t, policy, selfSigned(t, "outer"), selfSigned(t, "inner"), selfSigned(t, "general"),
		newIngress("site", "nginx", "site.test Prefix / web"))
	handshake := func(port int32, sni string) func() string {
		return func() string {
			c, err := w.connect(visit{port: port})
			if err != nil {
				return err.Error()
			}
			defer c.Close()
			secure := tls.Client(c, &tls.Config{ServerName: sni, InsecureSkipVerify: true, NextProtos: []string{"h2", "http/1.1"}})
			if err := secure.Handshake(); err != nil {
				return err.Error()
			}
			state := secure.ConnectionState()
			return state.PeerCertificates[0].DNSNames[0] + " " + state.NegotiatedProtocol
		}
	}
	w.eventually("inner.example http/1.1", handshake(w.endpoints("inner")["https"], "site.test"))
	w.eventually("outer.example h2", handshake(443, "unknown.test"))

	w.add(newIngress("own", "minato", "own.test Prefix / web"))
	w.eventually("general.example h2", handshake(443, "own.test"))
	w.eventually("general.example h2", handshake(443, "unknown.test"))
	w.eventually("outer.example h2", handshake(443, "site.test"))
}
