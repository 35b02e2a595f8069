package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// ingressOf is an Ingress whose host leads to a Service. Annotations are written without the prefix of ingress-nginx.
func ingressOf(name, host, service string, port uint16, annotations ...string) string {
	all := ""
	for _, a := range annotations {
		all += "nginx.ingress.kubernetes.io/" + a + ","
	}
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},
 spec: {ingressClassName: minato, rules: [{host: %q, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: %d}}}}]}}]}}
`, name, all, host, service, port)
}

func externalNameOf(name, target string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: %s}, "+
		"spec: {type: ExternalName, externalName: %q}}\n", name, target)
}

// within puts documents into a namespace.
func within(namespace string, documents ...string) string {
	return strings.ReplaceAll(strings.Join(documents, ""), "metadata: {", "metadata: {namespace: "+namespace+", ")
}

const ingressClass = "---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, " +
	"spec: {controller: minato.io/ingress}}\n"

// The addresses of a lab.
const (
	labNode      = "192.0.2.1"
	labOutside   = "192.0.2.2"
	labPod       = "192.0.2.3"
	labClusterIP = "192.0.2.4"
	labBalancer  = "192.0.2.5"
)

// lab is a site in a network namespace without a link, so that names can have addresses that the proxy may use.
type lab struct{ *site }

func startLab(t *testing.T, dns map[string]string) lab {
	ns := netnstest.NewNamespace(t, "proxy")
	for _, a := range []string{labNode, labOutside, labPod, labClusterIP} {
		netnstest.Run(t, ns, "ip", "addr", "add", a+"/32", "dev", "lo")
	}
	l := lab{startSite(t, func(c *Config) {
		c.Netns, c.Addrs, c.Ports = ns, []netip.Addr{netip.MustParseAddr(labNode)}, route.DefaultPorts
	})}
	l.chain.Resolver.Dialer.Lookup = func(_ context.Context, host string) ([]netip.Addr, error) {
		if a, err := netip.ParseAddr(dns[strings.TrimSuffix(host, ".")]); err == nil {
			return []netip.Addr{a}, nil
		}
		if !strings.HasSuffix(host, ".") { // a search domain finds a Service of some namespace
			return []netip.Addr{netip.MustParseAddr(labPod)}, nil
		}
		return nil, &net.DNSError{IsNotFound: true}
	}
	return l
}

// answer runs a server with a fixed answer, and returns its address. At port 443, its certificate is self-signed.
func (l lab) answer(addr string, port uint16, status int) string {
	listener, err := l.cfg.Netns.Listen(l.t.Context(), "tcp", fmt.Sprint(addr, ":", port))
	if err != nil {
		l.t.Fatal(err)
	}
	if port == 443 {
		listener = tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{*l.cfg.DefaultCertificate}})
	}
	server := &http.Server{ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })}
	go server.Serve(listener)
	l.t.Cleanup(func() { server.Close() })
	return listener.Addr().String()
}

// ask applies documents, and returns the answer for a host.
func (l lab) ask(host string, documents ...string) string {
	l.apply(append(documents, ingressClass)...)
	poll.Until(l.t, "listening", l.Listening)
	c, err := l.cfg.Netns.DialContext(l.t.Context(), "tcp", labNode+":80")
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()
	return askOver(c, host)
}

func TestNoOtherNamespaceAnswersForAServerOfAuthentication(t *testing.T) {
	l := startLab(t, map[string]string{"sso.corp.test": labOutside, "behind.corp.test": labBalancer})
	welcoming, refusing := l.answer(labPod, 80, 200), l.answer(labOutside, 80, 401)
	l.answer(labOutside, 443, 200)
	front := within("kube-system", "---\n{apiVersion: v1, kind: Service, metadata: {name: minato-ingress}, spec: {type: "+
		"LoadBalancer, clusterIP: 10.96.0.9, ports: [{port: 443}]}, status: {loadBalancer: {ingress: [{ip: "+labBalancer+
		"}]}}}\n")
	for _, c := range []struct{ url, namespace, host, want string }{
		{"http://auth.a.svc.cluster.local/", "b", "auth.a.svc.cluster.local", "401"},
		{"http://auth.a.svc.cluster.local/", "b", "*.a.svc.cluster.local", "401"},
		{"http://auth.a.svc/", "a", "auth.a.svc", "401"},
		{"http://missing.a.svc/", "b", "missing.a.svc", "500"},
		{"http://sso.corp.test/", "b", "sso.corp.test", "401"},
		{"http://sso.corp.test/", "b", "*.corp.test", "401"},
		{"http://sso.corp.test/", "a", "*.corp.test", "401"},
		{"https://sso.corp.test/", "b", "*.corp.test", "500"}, // its certificate is not valid
		{"http://unknown.corp.test/", "b", "unknown.corp.test", "500"},
		{"http://unknown.b/", "b", "b.test", "500"},
		{"https://unknown.corp.test/", "a", "unknown.corp.test", "200"},
		{"https://behind.corp.test/", "b", "behind.corp.test", "200"},
	} {
		got := l.ask("shop.test", front, within("a", serviceAt("web", welcoming), serviceAt("auth", refusing),
			ingressOf("shop", "shop.test", "web", 80, "auth-url: '"+c.url+"'")),
			within(c.namespace, serviceAt("other", welcoming), ingressOf("other", c.host, "other", 80)))
		begins(t, fmt.Sprint(c), got, c.want)
	}
}

func TestOnlyThisProxyAnswersForTheHostOfARequest(t *testing.T) {
	l := startLab(t, map[string]string{"client.corp.test": labOutside})
	all := serviceAt("auth", l.answer(labPod, 80, 401)) + serviceAt("web", l.answer(labOutside, 80, 200)) +
		strings.Replace(ingressOf("login", "*.corp.test", "auth", 80), "path: /", "path: /oauth2", 1) +
		ingressOf("shop", "*.corp.test", "web", 80, "auth-url: 'http://$host/oauth2/auth'")
	var closing atomic.Bool
	own := l.chain.Resolver.LocalListenAddr
	l.chain.Resolver.LocalListenAddr = func(class string, port uint16) netip.AddrPort {
		if closing.Load() {
			return netip.AddrPort{}
		}
		return own(class, port)
	}
	begins(t, "while it listens", l.ask("client.corp.test", all), "401")
	closing.Store(true)
	begins(t, "while it closes", l.ask("client.corp.test", all, serviceAt("new")), "500")
}

func TestHostPortsLeadHereOnlyAtTheNodesOfTheIngressPods(t *testing.T) {
	all := strings.Replace(serviceAt("front", labPod+":10080"), "endpoints: [{", "endpoints: [{nodeName: a, ", 1)
	for name, addr := range map[string]string{"a": labNode, "b": labOutside} {
		all += fmt.Sprintf("---\n{apiVersion: v1, kind: Node, metadata: {name: %s}, "+
			"status: {addresses: [{type: InternalIP, address: %s}]}}\n", name, addr)
	}
	front := model.ServiceName{Namespace: "default", Name: "front"}
	s := startSite(t, func(c *Config) { c.Pod = &PodConfig{ProxyService: front, SourceRangesService: front} })
	s.apply(all)
	for addr, want := range map[string]bool{labNode: true, labOutside: false} {
		if got := s.isProxyAddr("", netip.MustParseAddrPort(addr+":80")); got != want {
			t.Errorf("%s: got %t", addr, got)
		}
	}
}

func TestAServerOfAuthenticationFollowsItsEndpoints(t *testing.T) {
	l := startLab(t, nil)
	welcoming, refusing := l.answer(labPod, 80, 200), l.answer(labPod, 81, 401)
	shop := serviceAt("web", welcoming) + ingressOf("shop", "x", "web", 80, "auth-url: 'http://auth.default.svc/'")
	begins(t, "the first pod", l.ask("x", shop, serviceAt("auth", welcoming)), "200")
	begins(t, "the next pod, while the first one still runs", l.ask("x", shop, serviceAt("auth", refusing)), "401")
	begins(t, "beside a dead pod", l.ask("x", shop, serviceAt("auth", labPod+":82", welcoming)), "200")
}

func TestNoNameLeadsToAPortOfMinato(t *testing.T) {
	l := startLab(t, map[string]string{"node.test": labNode, "nas.test": labOutside})
	for addr, ports := range map[string][]uint16{labNode: {10249, 10256, 23800, 28001, 27017, 31000, 31001},
		labOutside: {28001, 31001, 8080}, labPod: {28001, 10249, 8080}, labClusterIP: {80}} {
		for _, port := range ports {
			l.answer(addr, port, 200)
		}
	}
	// front is the Service of a Gateway that another pod serves.
	front := func(ranges string) string {
		return strings.Replace(serviceAt("front", labPod+":28001"), "}, spec: {clusterIP: None, ports: [{",
			", ownerReferences: [{"+
				"apiVersion: "+model.GatewayGroup+"/v1, kind: Gateway, name: g, uid: g, controller: true}]}, spec: {type: "+
				"LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 31000, loadBalancerSourceRanges: ["+ranges+
				"], clusterIP: "+labClusterIP+", ports: [{nodePort: 31001, ", 1)
	}
	const private = "10.0.0.0/8"
	for _, c := range []struct {
		name         string
		port         uint16
		ranges, want string
	}{
		{"node.test", 10249, "", "50"}, {labNode, 10256, "", "50"}, {"node.test", 28001, "", "50"},
		{"node.test", 23800, "", "50"}, {"node.test", 31000, "", "50"}, {labPod, 28001, "", "50"},
		{"metrics.default.svc", 80, "", "50"}, {"192-0-2-3.front.default.svc", 28001, "", "50"},
		{"front.default.svc", 80, private, "50"}, {labClusterIP, 80, private, "50"}, {labNode, 31001, private, "50"},
		{labOutside, 31001, private, "50"}, {labOutside, 31001, "", "200"}, // the proxy knows no nodes
		{labPod, 8080, "", "50"}, {labOutside, 8080, "", "200"},
		{"front.default.svc", 80, "", "200"}, {"node.test", 27017, "", "200"}, {"nas.test", 28001, "", "200"},
	} {
		others := front(c.ranges) + serviceAt("metrics", labPod+":10249") + serviceAt("web", labOutside+":28001") +
			within("kube-system", serviceAt("kube-dns", labPod+":53"))
		begins(t, fmt.Sprint("ExternalName ", c),
			l.ask("x", others, externalNameOf("name", c.name), ingressOf("i", "x", "name", c.port)), c.want)
		begins(t, fmt.Sprint("auth-url ", c),
			l.ask("x", others, ingressOf("i", "x", "web", 80, fmt.Sprintf("auth-url: 'http://%s:%d'", c.name, c.port))), c.want)
	}
}

func TestExternalNamesCanBeTurnedOffForEveryClass(t *testing.T) {
	l := startLab(t, nil)
	l.answer(labOutside, 80, 200)
	for _, class := range []string{"minato", "nginx"} {
		for off, want := range map[bool]string{false: "200", true: "503"} {
			l.builder = source.NewBuilder()
			l.builder.Update(func(b *source.Batch) {
				b.Restrictions.IngressPolicy = model.IngressPolicy{NoExternalNames: off, TakeOverClass: "nginx",
					TakeOverConfigMap: "none"}
			})
			begins(t, fmt.Sprint(class, " ", off), l.ask("x", externalNameOf("nas", labOutside),
				strings.Replace(ingressOf("i", "x", "nas", 80), "minato", class, 1)), want)
		}
	}
}
