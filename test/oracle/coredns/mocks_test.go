package coredns

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coredns/coredns/plugin/pkg/reuseport"
	mdns "github.com/miekg/dns"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Upstreams at these addresses behave in their own way. All others know every name that does not start with "nx".
const (
	hostResolver = "192.0.2.53"  // in /etc/resolv.conf
	slow         = "192.0.2.101" // answers after 30 ms
	denying      = "192.0.2.102" // NXDOMAIN
	failing      = "192.0.2.103" // SERVFAIL
	learning     = "192.0.2.104" // NXDOMAIN for the first question, and then answers
	forgetting   = "192.0.2.105" // the other way round
	naming       = "192.0.2.106" // tells the TLS server name in TXT records
)

// smallCluster has one Service of each kind.
func smallCluster() *world {
	w := &world{namespaces: []string{"default", "kube-system", "ingress-nginx"}}
	add := func(namespace, name string, spec corev1.ServiceSpec) {
		if spec.Type = corev1.ServiceTypeExternalName; spec.ExternalName == "" {
			spec.Type, spec.ClusterIPs = corev1.ServiceTypeClusterIP, []string{spec.ClusterIP}
			spec.Ports = []corev1.ServicePort{{Name: "http", Protocol: corev1.ProtocolTCP, Port: 80}}
		}
		w.services = append(w.services,
			&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: spec})
	}
	add("default", "web", corev1.ServiceSpec{ClusterIP: "10.96.1.10"})
	add("kube-system", "traefik", corev1.ServiceSpec{ClusterIP: "10.96.1.11"})
	add("ingress-nginx", "ingress-nginx-controller", corev1.ServiceSpec{ClusterIP: "10.96.1.12"})
	add("default", "db", corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone})
	add("default", "alias", corev1.ServiceSpec{ExternalName: "nas.home"})
	w.slices = []*discoveryv1.EndpointSlice{{AddressType: discoveryv1.AddressTypeIPv4,
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "db-1",
			Labels: map[string]string{discoveryv1.LabelServiceName: "db"}},
		Ports:     []discoveryv1.EndpointPort{{Name: new("http"), Protocol: new(corev1.ProtocolTCP), Port: new(int32(80))}},
		Endpoints: []discoveryv1.Endpoint{{Addresses: []string{"10.244.0.7"}, Hostname: new("db-0")}}}}
	return w
}

// serveAPI lets CoreDNS read a world as it does in a pod.
func serveAPI(t *testing.T, w *world) {
	t.Helper()
	var namespaces []corev1.Namespace
	for _, n := range w.namespaces {
		namespaces = append(namespaces, corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: n}})
	}
	list := func(version, kind string, items any) []byte {
		b, err := json.Marshal(map[string]any{"apiVersion": version, "kind": kind, "items": items,
			"metadata": metav1.ListMeta{ResourceVersion: "1"}})
		must(t, err)
		return b
	}
	lists := map[string][]byte{"services": list("v1", "ServiceList", w.services), "pods": list("v1", "PodList", nil),
		"namespaces":     list("v1", "NamespaceList", namespaces),
		"endpointslices": list("discovery.k8s.io/v1", "EndpointSliceList", w.slices)}
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if w.Header().Set("Content-Type", "application/json"); !r.URL.Query().Has("watch") {
			w.Write(lists[path.Base(r.URL.Path)])
			return
		}
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	t.Cleanup(api.Close)
	const account = "/var/run/secrets/kubernetes.io/serviceaccount/"
	save(t, account+"token", "mock")
	save(t, account+"ca.crt", encode(api.Certificate().Raw))
	host, port, _ := net.SplitHostPort(api.Listener.Addr().String())
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	t.Setenv("KUBE_FEATURE_WatchListClient", "false")
}

func encode(certificate []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}))
}

// trustedTLS has a certificate for every name and address, from an authority that the sandbox trusts.
func trustedTLS(t *testing.T) *tls.Config {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	ca := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "authority"}, IsCA: true,
		BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, public, key)
	must(t, err)
	save(t, "/etc/authority.pem", encode(der))
	t.Setenv("SSL_CERT_FILE", "/etc/authority.pem")
	return &tls.Config{GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{SerialNumber: big.NewInt(2), NotAfter: ca.NotAfter,
			Subject: pkix.Name{CommonName: "upstream"}, DNSNames: []string{hello.ServerName, "upstream.example"},
			IPAddresses: []net.IP{hello.Conn.LocalAddr().(*net.TCPAddr).IP}}, ca, public, key)
		return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
	}}
}

// upstreamsOf finds the upstreams in the files, and numbers them. Those of one forward share a number, because any of
// them may answer, unless the order is fixed.
func upstreamsOf(files map[string]string) map[string]int {
	number := map[string]int{hostResolver + ":53": 1}
	next := 2
	for _, text := range sortedValues(files) {
		for line := range strings.Lines(text) {
			words := strings.Fields(line)
			if len(words) < 3 || words[0] != "forward" {
				continue
			}
			next++
			for _, w := range words[2:] {
				at, ok := upstreamAt(w)
				if old, seen := number[at]; ok && seen {
					for other, n := range number {
						if n == old {
							number[other] = next
						}
					}
				} else if ok {
					number[at] = next
				}
				if strings.Contains(text, "policy sequential") {
					next++
				}
			}
		}
	}
	return number
}

// upstreamAt reads an argument of forward. Addresses of loopback are left to the Corefile's own server blocks.
func upstreamAt(word string) (at string, ok bool) {
	if word == "/etc/resolv.conf" {
		word = hostResolver
	}
	scheme, port := "", uint16(53)
	if rest, ok := strings.CutPrefix(word, "tls://"); ok {
		scheme, port, word = "tls://", 853, rest
	}
	word = strings.TrimPrefix(word, "dns://")
	if addr, name, ok := strings.Cut(word, "%"); ok {
		if _, p, ok := strings.Cut(name, ":"); ok {
			addr += ":" + p
		}
		word = addr
	}
	a, err := netip.ParseAddrPort(word)
	if addr, errAddr := netip.ParseAddr(word); errAddr == nil {
		a, err = netip.AddrPortFrom(addr, port), nil
	}
	return scheme + a.String(), err == nil && !a.Addr().IsLoopback()
}

// startUpstreams runs a mock at each address. They share their ports with CoreDNS, which listens at all addresses.
func startUpstreams(t *testing.T, numbers map[string]int, secure *tls.Config) (stop func()) {
	t.Helper()
	var servers []*mdns.Server
	for at, number := range numbers {
		at, isTLS := strings.CutPrefix(at, "tls://")
		answer := mock(netip.MustParseAddrPort(at).Addr().String(), number)
		l, err := reuseport.Listen("tcp", at)
		must(t, err)
		if isTLS {
			servers = append(servers, &mdns.Server{Listener: tls.NewListener(l, secure), Handler: answer})
			continue
		}
		pc, err := reuseport.ListenPacket("udp", at)
		must(t, err)
		servers = append(servers, &mdns.Server{Listener: l, Handler: answer}, &mdns.Server{PacketConn: pc, Handler: answer})
	}
	var wg sync.WaitGroup
	for _, s := range servers {
		wg.Add(1)
		s.NotifyStartedFunc, s.MaxTCPQueries = wg.Done, -1
		go s.ActivateAndServe()
	}
	wg.Wait()
	return func() {
		for _, s := range servers {
			s.Shutdown()
		}
	}
}

// mock is an upstream whose answers tell its number, and the name that it was asked for.
func mock(addr string, number int) mdns.HandlerFunc {
	var asked sync.Map
	return func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		m.RecursionAvailable = true
		_, again := asked.LoadOrStore(q.Question[0], true)
		data := map[uint16]string{mdns.TypeA: fmt.Sprint("A 198.18.0.", number),
			mdns.TypePTR: fmt.Sprintf("PTR upstream-%d.example.", number), mdns.TypeTXT: "TXT " + name(q)}
		if state := w.(mdns.ConnectionStater).ConnectionState(); addr == naming && state != nil {
			data[mdns.TypeTXT] += " name=" + state.ServerName
		}
		switch {
		case addr == failing:
			m.Rcode = mdns.RcodeServerFailure
		case addr == denying, addr == learning && !again, addr == forgetting && again, strings.HasPrefix(name(q), "nx"):
			m.Rcode = mdns.RcodeNameError
		case data[qtype(q)] != "":
			m.Answer = []mdns.RR{record(name(q) + " 300 IN " + data[qtype(q)])}
		}
		if len(m.Answer) == 0 && addr != failing {
			m.Ns = []mdns.RR{record(". 300 IN SOA ns.example. admin.example. 1 2 3 4 300")}
		}
		if addr == slow {
			time.Sleep(30 * time.Millisecond)
		}
		w.WriteMsg(m)
	}
}
