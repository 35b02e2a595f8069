package proxy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func TestPortsOfGatewaysOpenAndCloseOneByOne(t *testing.T) {
	var changes atomic.Int32
	s := startSite(t, func(c *Config) { c.OnChange = func() { changes.Add(1) } })
	if _, known := s.ListensOnTargetPort(model.FirstGatewayTargetPort); known {
		t.Error("it knows its ports before it has a snapshot")
	}
	other, taken := takeTarget(t)
	free := freeTarget(t)
	a := gatewayAt("a", 80, free, plainListener) + routeTo("a", "HTTPRoute", "a", to("a")) +
		serviceAt("a", saying(t, "a"))
	b := gatewayAt("b", 80, taken, plainListener) + routeTo("b", "HTTPRoute", "b", to("b")) +
		serviceAt("b", saying(t, "b"))
	s.open(free, a, b)
	s.await(taken, false)
	begins(t, "the problem", s.Problem(), "port 80 of Gateway default/b is not served: port in use")
	kept := connect(t, at(free))
	begins(t, "a", askOver(kept, "x"), "200 a")
	if s.Listening() {
		t.Error("the ports of Ingresses are open")
	}

	before := changes.Load()
	other.Close()
	s.await(taken, true)
	poll.Until(t, "OnChange", func() bool { return changes.Load() > before })
	begins(t, "b", askOver(connect(t, at(taken)), "x")+s.Problem()+".", "200 b.")

	s.apply(a)
	s.await(taken, false)
	if c, err := net.Dial("tcp", at(taken)); err == nil {
		c.Close()
		t.Error("the port of the deleted Gateway is open")
	}
	begins(t, "a", askOver(kept, "x"), "200 a")
}

// The old socket is closed soon after Publish. Requests must not depend on that, so the test only shows the plan.
func TestAConnectionStaysWithItsPort(t *testing.T) {
	certificate, _ := newCertificate(t, "x")
	for name, next := range map[string]func(target uint16) string{
		"another Gateway": func(target uint16) string {
			return gatewayAt("h", 80, target, plainListener) + routeTo("h", "HTTPRoute", "r", to("new"))
		},
		"another port": func(target uint16) string {
			return gatewayAt("g", 81, target, plainListener) + routeTo("g", "HTTPRoute", "r", to("new"))
		},
		"TLS": func(target uint16) string {
			return gatewayAt("g", 80, target, httpsListener("", "x")) + routeTo("g", "HTTPRoute", "r", to("new"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, target := startSite(t, nil), freeTarget(t)
			rest := serviceAt("old", saying(t, "old")) + serviceAt("new", saying(t, "new")) + secretOf(t, "x", certificate)
			s.open(target, rest, gatewayAt("g", 80, target, plainListener), routeTo("g", "HTTPRoute", "r", to("old")))
			kept := connect(t, at(target))
			begins(t, "before", askOver(kept, "x"), "200 old")
			s.activatePlan(s.Plan().Next(s.load(rest, next(target))))
			begins(t, "after", askOver(kept, "x"), "421")
			begins(t, "then", askOver(kept, "x"), "closed")

			s.latestPlan = s.Plan()
			s.apply(rest, next(target))
			url := map[bool]string{false: "http://x/", true: "https://x/"}[name == "TLS"]
			poll.Until(t, "the new owner", func() bool {
				res, err := s.client(false, nil).Get(url)
				if err != nil {
					return false
				}
				defer res.Body.Close()
				body, _ := io.ReadAll(res.Body)
				return string(body) == "new"
			})
		})
	}
}

func TestOnlyTheClusterReachesATargetPortDirectly(t *testing.T) {
	const node = "---\n{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDRs: [127.0.3.0/24]}, " +
		"status: {addresses: [{type: InternalIP, address: 127.0.4.7}]}}\n"
	for _, pod := range []*PodConfig{nil, {}} {
		s, target := startSite(t, func(c *Config) { c.Pod, c.ProxyServicePorts = pod, freePorts(t) }), freeTarget(t)
		s.open(target, node, gatewayAt("g", 80, target, plainListener), routeTo("g", "HTTPRoute", "r", to("a")),
			serviceAt("a", saying(t, "a")))
		for from, want := range map[string]bool{"127.0.2.7": pod != nil, "127.0.3.7": true, "127.0.4.7": true} {
			if got := servedFrom(t, from, at(target), "", "x", false); got != want {
				t.Errorf("in a pod: %t; from %s: served: %t", pod != nil, from, got)
			}
		}
		s.stop()
	}
}

func TestAClientFromOutsideComesThroughTheService(t *testing.T) {
	node, outside := netnstest.NewNamespace(t, "node"), netnstest.NewNamespace(t, "outside")
	netnstest.AddVethPair(t, node, "v4", "192.0.2.1/24", outside, "v4", "192.0.2.2/24")
	netnstest.AddVethPair(t, node, "v6", "2001:db8::1/64", outside, "v6", "2001:db8::2/64")
	netnstest.WaitForIPv6Addrs(t, node)
	netnstest.WaitForIPv6Addrs(t, outside)
	const target = model.FirstGatewayTargetPort
	netnstest.Run(t, node, "nft", fmt.Sprintf("table inet test { chain in { type nat hook prerouting priority -100; "+
		"tcp dport 80 redirect to :%d; }; }", target))
	addrs := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	s := startSite(t, func(c *Config) { c.Netns, c.Addrs = node, addrs })
	s.open(target, gatewayAt("g", 80, target, plainListener))
	for _, addr := range addrs {
		for port, want := range map[uint16]string{80: "404", target: "closed"} {
			c, err := outside.DialContext(t.Context(), "tcp", netip.AddrPortFrom(addr, port).String())
			if err != nil {
				t.Fatal(err)
			}
			begins(t, c.RemoteAddr().String(), askOver(c, "x"), want)
			c.Close()
		}
	}
}

func TestNoRequestFailsWhileARouteIsEdited(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	fixed := gatewayAt("g", 80, target, plainListener) + serviceAt("a", saying(t, "a")) + serviceAt("b", saying(t, "b"))
	versions := []string{
		routeTo("g", "HTTPRoute", "r", to("a")),
		routeTo("g", "HTTPRoute", "r", to("b"), "x"),
		routeTo("g", "HTTPRoute", "other", "{timeouts: {request: 2m}, retry: {attempts: 1}, "+refs("b")+"}"),
	}
	s.open(target, fixed, versions[0])
	var answers atomic.Int32
	var done atomic.Bool
	var clients sync.WaitGroup
	for range 4 {
		c := connect(t, at(target))
		clients.Go(func() {
			for ; !done.Load() && !t.Failed(); answers.Add(1) {
				begins(t, "during an edit", askOver(c, "x"), "200")
			}
		})
	}
	for i := range 60 {
		s.apply(fixed, versions[i%len(versions)])
		before := answers.Load()
		poll.Until(t, "answers", func() bool { return answers.Load() > before+4 || t.Failed() })
	}
	done.Store(true)
	clients.Wait()
}

// lines takes the lines of an access log.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

func TestARouteAndAnIngressOfOneNameAreRecordedApart(t *testing.T) {
	log := make(lines, 10)
	s, target := startSite(t, func(c *Config) { c.AccessLog, c.AccessLogWriter = route.LogJSON, log }), freeTarget(t)
	fixed := gatewayAt("g", 80, target, plainListener) + serviceAt("a", saying(t, "a")) + `---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: r},
 spec: {ingressClassName: minato, defaultBackend: {service: {name: a, port: {number: 80}}}}}
`
	ingress := s.plain
	s.open(target, fixed, routeTo("g", "HTTPRoute", "r", to("a"), "x"))
	poll.Until(t, "listening", s.Listening)
	for _, c := range [][3]string{
		{ingress, "x", `"ingress":"default/r","backend"`},
		{at(target), "x", `"gateway":"default/g","routeKind":"HTTPRoute","route":"default/r","backend"`},
		{at(target), "y", `"gateway":"default/g","cause":"no_route"}`},
	} {
		askOver(connect(t, c[0]), c[1])
		if line := <-log; !strings.Contains(line, c[2]) || c[0] != ingress && strings.Contains(line, "ingress") {
			t.Errorf("the line is %s, want %s", line, c[2])
		}
	}
	poll.Until(t, "the requests to end", func() bool { return s.chain.Metrics.ActiveRequests() == 0 })
	const ofIngress, ofRoute = "requests_total r default 2xx", "minato_gateway_requests_total HTTPRoute default r 2xx"
	if s.metric(ofIngress) != 1 || s.metric(ofRoute) != 1 || s.metric("minato_gateway_requests_total    4xx") != 1 {
		t.Errorf("the metrics are %v", metrics(t, s.Server))
	}
	if s.apply(fixed); s.metric(ofIngress) != 1 || s.metric(ofRoute) != 0 {
		t.Errorf("without the route, the metrics are %v", metrics(t, s.Server))
	}
}

func TestProxiesInFrontOfAGateway(t *testing.T) {
	own := []netip.Prefix{netip.PrefixFrom(loopback, 32)}
	origin := serviceAt("a", backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header["X-Forwarded-For"], r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Port"])
	}))
	for _, c := range []struct {
		settings     func(*Config)
		before, want string
	}{
		{nil, "", "[127.0.0.1] [http] [8080]"},
		{func(c *Config) { c.TrustedProxies = own }, "", "[192.0.2.9] [https] [443]"},
		{func(c *Config) { c.ProxyProtocol = own }, "PROXY TCP4 192.0.2.7 192.0.2.1 5 8080\r\n",
			"[192.0.2.7] [http] [8080]"},
	} {
		s, target := startSite(t, c.settings), freeTarget(t)
		s.open(target, origin, gatewayAt("g", 8080, target, plainListener), routeTo("g", "HTTPRoute", "r", to("a")))
		got := s.raw(c.before +
			"GET / HTTP/1.0\r\nHost: x\r\nX-Forwarded-For: 192.0.2.9\r\nX-Forwarded-Proto: https\r\n\r\n")
		if !strings.HasSuffix(got, c.want) {
			t.Errorf("got %q, want %s", got, c.want)
		}
		s.stop()
	}
}

// A successor that answered before it has read all routes would send wrong errors 404.
func TestPortsOfGatewaysWaitForAllObjects(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	s.snapshot = s.load(gatewayAt("g", 80, target, plainListener)).Edit(func(e *model.Editor) {
		e.GatewayAPI().Synced = false
	})
	s.serve("x", saying(t, "x"))
	begins(t, "the Ingress", s.get("http://x/"), "200 x")
	if listening, known := s.ListensOnTargetPort(target); listening || known || s.GatewaysSynced() {
		t.Errorf("listening: %t, known: %t", listening, known)
	}
	s.edit(func(e *model.Editor) { e.GatewayAPI().Synced = true })
	s.await(target, true)
	if s.stop(); s.GatewaysSynced() {
		t.Error("a proxy that has stopped speaks for the ports, which a successor may have")
	}
}
