package proxy

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"minato/internal/route"
	"minato/test/kit/poll"
)

func configMap(name, data string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {%s}}\n", name, data)
}

// withParameters gives the Gateway among some documents a ConfigMap.
func withParameters(documents, data string) string {
	return strings.Replace(documents, "gatewayClassName: minato,",
		"gatewayClassName: minato, infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: p}},", 1) +
		configMap("p", data)
}

// inNamespace moves documents out of the namespace default.
func inNamespace(namespace, documents string) string {
	return strings.ReplaceAll(documents, "metadata: {", "metadata: {namespace: "+namespace+", ")
}

// describing is a backend that answers with what it was told about the client, in a text that is worth compressing.
func describing(t *testing.T) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Server", "backend")
		w.Header().Set("Seen", r.Header.Get("X-Real-IP")+" "+r.Header.Get("X-Forwarded-Proto"))
		io.WriteString(w, strings.Repeat("a", 1000))
	})
}

// observe sends a request that claims another origin, and returns what the parameters can change.
func observe(c net.Conn) string {
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: gzip\r\nX-Forwarded-For: 192.0.2.1\r\n"+
		"CF-Connecting-IP: 192.0.2.2\r\nX-Forwarded-Proto: http\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return "closed"
	}
	io.Copy(io.Discard, res.Body)
	h := res.Header
	return strings.Join(strings.Fields(fmt.Sprintln(res.StatusCode, h.Get("Server"), h.Get("Seen"),
		h.Get("Content-Encoding"), h.Get("Strict-Transport-Security"))), " ")
}

const (
	unchanged  = "200 backend 127.0.0.1 https"
	ofLoopback = ", proxy-real-ip-cidr: 127.0.0.0/8"
)

// parameterCases are the same for a Gateway and for an IngressClass. The client speaks TLS 1.2 with AES-128.
var parameterCases = []struct{ data, first, want string }{
	{"", "", unchanged},
	{"use-gzip: 'true'", "", unchanged + " gzip"},
	{"hsts: 'true', hsts-max-age: '9', hsts-include-subdomains: 'false'", "", unchanged + " max-age=9"},
	{"enable-real-ip: 'true'" + ofLoopback, "", "200 backend 192.0.2.1 https"},
	{"use-forwarded-headers: 'true', forwarded-for-header: CF-Connecting-IP" + ofLoopback, "",
		"200 backend 192.0.2.2 http"},
	{"use-forwarded-headers: 'true', proxy-real-ip-cidr: 10.0.0.0/8", "", unchanged},
	{"use-proxy-protocol: 'true'" + ofLoopback, "PROXY TCP4 192.0.2.3 192.0.2.9 1 443\r\n", "200 backend 192.0.2.3 https"},
	{"use-proxy-protocol: 'true', proxy-real-ip-cidr: 10.0.0.0/8", "PROXY TCP4 192.0.2.3 192.0.2.9 1 443\r\n", "closed"},
	{"use-proxy-protocol: 'true', proxy-real-ip-cidr: 10.0.0.0/8", "", unchanged},
	{"ssl-protocols: TLSv1.3", "", "closed"},
	{"ssl-ciphers: AES256", "", "closed"},
	{"ssl-protocols: TLSv1.2, ssl-ciphers: AES128", "", unchanged},
}

func dialTLS12(t *testing.T, addr, first string) net.Conn {
	c := connect(t, addr)
	io.WriteString(c, first)
	return tls.Client(c, &tls.Config{ServerName: "a.test", InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12,
		CipherSuites: []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}})
}

// secureSite is a Gateway with HTTPS at a target port, and its route to a backend.
func secureSite(t *testing.T, target uint16, backend string) string {
	c, _ := newCertificate(t, "a.test")
	return secretOf(t, "a", c) + gatewayAt("g", 443, target, httpsListener("", "a")) +
		routeTo("g", "HTTPRoute", "r", to("web")) + serviceAt("web", backend)
}

func TestParametersCountOnlyForTheirGateway(t *testing.T) {
	s, web := startSite(t, nil), describing(t)
	held, own := takeTarget(t)
	other := freeTarget(t)
	held.Close()
	first, second := secureSite(t, own, web), inNamespace("b", secureSite(t, other, web))
	for _, c := range parameterCases {
		s.open(own, withParameters(first, c.data), second)
		s.await(other, true)
		if got := observe(dialTLS12(t, at(own), c.first)); got != c.want {
			t.Errorf("%s: got %q, want %q", c.data, got, c.want)
		}
		if got := observe(dialTLS12(t, at(other), "")); got != unchanged {
			t.Errorf("%s: the Gateway of another namespace answers %q", c.data, got)
		}
	}
}

// classSite is an Ingress with TLS, and its class with parameters.
func classSite(t *testing.T, backend, data string) string {
	c, _ := newCertificate(t, "a.test")
	return secretOf(t, "a", c) + serviceAt("web", backend) + configMap("p", data) + `---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress,
 parameters: {kind: ConfigMap, scope: Namespace, namespace: default, name: p}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web,
 annotations: {nginx.ingress.kubernetes.io/ssl-redirect: "false"}}, spec: {ingressClassName: minato,
 tls: [{hosts: [a.test], secretName: a}], rules: [{host: a.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`
}

func TestParametersOfTheIngressClass(t *testing.T) {
	s, web := startSite(t, nil), describing(t)
	for _, c := range parameterCases {
		s.apply(classSite(t, web, c.data))
		poll.Until(t, "listening", s.Listening)
		if got := observe(dialTLS12(t, s.secure, c.first)); got != c.want {
			t.Errorf("%s: got %q, want %q", c.data, got, c.want)
		}
	}
	s.apply(classSite(t, web, "ssl-protocols: TLS13"))
	begins(t, "with an invalid version", observe(dialTLS12(t, s.secure, "")), "503")
}

func TestMistakesInTheParametersOfAClassFailClosed(t *testing.T) {
	s, web := startSite(t, nil), saying(t, "web")
	s.apply(classSite(t, web, "use-proxy-protocol: 'true'"))
	if edge := s.Plan().Port(route.IngressPort(false)).ProxyConfig.TrustedProxies; edge.ProxyProtocol ||
		len(edge.Ranges) > 0 {
		t.Errorf("without ranges, the shared port has %+v", edge)
	}
	s.apply(strings.Replace(classSite(t, web, ""), "scope: Namespace, namespace: default, ", "", 1))
	poll.Until(t, "listening", s.Listening)
	begins(t, "without a namespace", do(t, s.client(true, nil), http.MethodGet, "https://a.test/", nil), "503")
	s.apply(strings.Replace(classSite(t, web, ""), "{kind: ConfigMap, scope", "{apiGroup: a.test, kind: Other, scope", 1))
	begins(t, "with another kind", do(t, s.client(true, nil), http.MethodGet, "https://a.test/", nil), "200 web")
}

func TestAConnectionEndsThatTheNewParametersWouldRefuse(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	site := secureSite(t, target, describing(t))
	s.open(target, site)
	c := dialTLS12(t, s.secure, "")
	begins(t, "before", observe(c), unchanged)
	s.apply(withParameters(site, "ssl-protocols: TLSv1.3"))
	begins(t, "after", observe(c), "421")
}

func TestAHeaderOfThePROXYProtocolCountsOnlyWhileItsSenderIsTrusted(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	site := secureSite(t, target, describing(t))
	const balanced = "use-proxy-protocol: 'true'" + ofLoopback
	for later, want := range map[string]string{balanced + ", hsts: 'false'": "200 backend 192.0.2.3", "": "421",
		"use-proxy-protocol: 'true', proxy-real-ip-cidr: 10.0.0.0/8": "421"} {
		s.open(target, withParameters(site, balanced))
		c := dialTLS12(t, s.secure, "PROXY TCP4 192.0.2.3 192.0.2.9 1 443\r\n")
		begins(t, "before", observe(c), "200 backend 192.0.2.3")
		s.apply(withParameters(site, later))
		begins(t, "with "+later, observe(c), want)
	}
}

func TestAnIngressStopsTrustingTheHeaderOfThePROXYProtocolToo(t *testing.T) {
	s, web := startSite(t, nil), describing(t)
	const balanced = "use-proxy-protocol: 'true'" + ofLoopback
	for later, want := range map[string]string{balanced + ", hsts: 'false'": "200 backend 192.0.2.3", "": "421"} {
		s.apply(classSite(t, web, balanced))
		poll.Until(t, "listening", s.Listening)
		c := dialTLS12(t, s.secure, "PROXY TCP4 192.0.2.3 192.0.2.9 1 443\r\n")
		begins(t, "before", observe(c), "200 backend 192.0.2.3")
		s.apply(classSite(t, web, later))
		begins(t, "with "+later, observe(c), want)
	}
}

func TestTimeoutsOfParameters(t *testing.T) {
	s := startSite(t, func(c *Config) {
		c.Timeouts = Timeouts{ClientIO: time.Hour, Idle: time.Hour, BackendIO: time.Hour}
	})
	target := freeTarget(t)
	silent := streams(t, func(c net.Conn) { io.Copy(io.Discard, c) })
	s.open(target, withParameters(gatewayAt("g", 80, target, plainListener),
		"proxy-read-timeout: '1', keep-alive: '1', client-header-timeout: '1', client-body-timeout: '1'"),
		routeTo("g", "HTTPRoute", "r", to("silent"), "a.test"), serviceAt("silent", silent))
	all := map[string]net.Conn{}
	for want, request := range map[string]string{ // each connection is then closed, or the test runs into its deadline
		"HTTP/1.1 504": "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n",
		"HTTP/1.1 408": "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 9\r\n\r\n",
		"":             "",
	} {
		all[want] = connect(t, s.plain)
		io.WriteString(all[want], request)
	}
	for want, c := range all {
		if got, err := io.ReadAll(c); err != nil || !strings.HasPrefix(string(got), want) {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}

func TestTheTimeoutsOfARuleComeBeforeThoseOfParameters(t *testing.T) {
	s := startSite(t, nil)
	s.apply(withParameters(gatewayAt("g", 80, freeTarget(t), plainListener), "proxy-read-timeout: '7'"),
		routeTo("g", "HTTPRoute", "r", to("a")+", {timeouts: {request: 30s}, "+refs("b")+"}, "+
			"{timeouts: {request: 5m}, "+refs("c")+"}"), serviceAt("a"), serviceAt("b"), serviceAt("c"))
	var got []time.Duration
	for _, p := range s.Plan().Pools() {
		got = append(got, cmp.Or(p.Name.Upstream.ReadTimeout, time.Minute))
	}
	begins(t, "the silence of backends", fmt.Sprint(got), "[7s 1m0s 5m0s]")
}

func TestChangesOfParametersDoNotPileUpEngines(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	site := secureSite(t, target, describing(t))
	for seconds := range 3 * maxEngineSets {
		s.open(target, withParameters(site, fmt.Sprintf("keep-alive: '%d'", 40+seconds)))
		c := dialTLS12(t, s.secure, "")
		begins(t, "a new connection", observe(c), unchanged)
		c.Close()
	}
	poll.Until(t, "the old engines end", func() bool {
		return strings.Count(stacks(), "nethttp.(*listener).Accept") <= maxEngineSets
	})
}
