//go:build linux

package walkthrough

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// printedIn returns a text after it has checked that a page of the manual has it.
func printedIn(t *testing.T, page, text string) string {
	t.Helper()
	if all, err := os.ReadFile("../../../docs/" + page); err != nil || !strings.Contains(string(all), text) {
		t.Fatalf("docs/%s lacks %q: %v", page, text, err)
	}
	return text
}

// startDnsmasq runs a resolver without upstreams on all addresses. Like Pi-hole, it keeps home.arpa to itself unless it
// is told otherwise, and like OpenWrt it drops private addresses from answers.
func startDnsmasq(t *testing.T, ns netns.NS, lines ...string) {
	args := []string{"--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/home.arpa/",
		"--stop-dns-rebind", "--host-record=resolver.test,192.0.2.53"}
	for _, line := range append(lines, "rebind-domain-ok=/home.arpa/") {
		args = append(args, "--"+printedIn(t, "guides/home.md", line))
	}
	cmd := exec.Command("dnsmasq", args...)
	if err := netnstest.Start(ns, cmd); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() }) // after the world has looked for traces
	awaitDig(t, ns, "@127.0.0.1 resolver.test", answerA("192.0.2.53"))
}

func answerA(addr string) string {
	return `ANSWER: 1,(?s:.*)\sIN\s+A\s+` + regexp.QuoteMeta(addr) + `\n`
}

func digOnce(ns netns.NS, query, want string) error {
	out, err := netnstest.TryRun(ns, append([]string{"dig", "+tries=1", "+time=10"}, strings.Fields(query)...)...)
	if !regexp.MustCompile(want).MatchString(out) {
		return fmt.Errorf("dig %s does not match %q: %v\n%s", query, want, err, out)
	}
	return nil
}

func awaitDig(t *testing.T, ns netns.NS, query, want string) {
	t.Helper()
	poll.OKWithin(t, netTime, func() error { return digOnce(ns, "+time=1 "+query, want) })
}

// matchStatus returns the groups of a pattern in the output of `minato status`.
func matchStatus(t *testing.T, w *world.World, pattern string) (groups []string) {
	t.Helper()
	poll.OKWithin(t, podTime, func() error {
		out := w.Verb("status", "-v").Output()
		if groups = regexp.MustCompile(pattern).FindStringSubmatch(out); groups == nil {
			return fmt.Errorf("the status does not match %q:\n%s", pattern, out)
		}
		return nil
	})
	return groups
}

// awaitAddress returns the first address in the status of a Service, an Ingress or a Gateway.
func awaitAddress(t *testing.T, w *world.World, namespace, object string) (addr string) {
	t.Helper()
	poll.OKWithin(t, netTime, func() error {
		if addr = w.Kubectl(t, "get", "-n", namespace, object, "-o",
			"jsonpath={.status.loadBalancer.ingress[0].ip}{.status.addresses[0].value}"); addr == "" {
			return fmt.Errorf("%s has no address", object)
		}
		return nil
	})
	return addr
}

const blogGateway = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: blog, name: edge}
spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: blog, name: blog}
spec: {parentRefs: [{name: edge}], hostnames: [old.home.arpa]}
`

func TestOtherMachinesFindNamesInTheLANZone(t *testing.T) {
	t.Parallel()
	h := startHome(t, []string{}, nil, "--lb-range", "192.168.3.110-192.168.3.120", "--lan-zone", "home.arpa")
	w, at := h.w, "@"+homeMachine+" "
	for _, line := range []string{"kubectl create namespace blog", "kubectl apply -f - <<'END'" + blogGateway + "END",
		"kubectl create service loadbalancer web --tcp=80",
		printedIn(t, "guides/home.md", "kubectl create ingress web --rule='web.home.arpa/*=web:80'")} {
		if r := w.Shell("/", line); r.Err != nil {
			t.Fatalf("%s: %s", line, r.Output())
		}
	}
	web, blog := answerA(awaitAddress(t, w, "default", "ingress/web")), answerA(awaitAddress(t, w, "blog", "gateway/edge"))
	awaitDig(t, h.laptop, at+"web.home.arpa", web)
	awaitDig(t, h.laptop, at+"old.home.arpa", blog)
	awaitDig(t, h.laptop, at+"web.default.home.arpa", answerA(awaitAddress(t, w, "default", "service/web")))
	const refused = `status: REFUSED.*\n;; flags: qr rd;.* ANSWER: 0,`
	for query, want := range map[string]string{
		"+tcp web.home.arpa":                   web,
		"+noedns WEB.Home.arpa":                `flags: qr aa rd;(?s:.*)\nWEB\.Home\.arpa\.\s+5\s+IN\s+A\s`,
		"web.home.arpa AAAA":                   `status: NOERROR.*\n.*ANSWER: 0, AUTHORITY: 1(?s:.*)EDNS: version: 0`,
		"none.home.arpa":                       `status: NXDOMAIN(?s:.*)\nhome\.arpa\.\s+5\s+IN\s+SOA\s`,
		"example.com":                          refused,
		"+tcp example.com":                     refused,
		"kubernetes.default.svc.cluster.local": refused,
		"-x 10.96.0.1":                         refused,
		"home.arpa AXFR":                       "Transfer failed",
	} {
		if err := digOnce(h.laptop, at+query, want); err != nil {
			t.Error(err)
		}
	}
	if asked := strings.Join(w.Internet.Queries(), " "); strings.Contains(asked, "example.com") {
		t.Errorf("the upstream was asked for %s", asked)
	}

	// The route is older than the Ingress, and asks for its name.
	w.Kubectl(t, "patch", "-n", "blog", "httproute/blog", "--type=merge",
		`--patch={"spec":{"hostnames":["web.home.arpa","new.home.arpa"]}}`)
	awaitDig(t, h.laptop, at+"new.home.arpa", blog)
	awaitDig(t, h.laptop, at+"old.home.arpa", "NXDOMAIN")
	matchStatus(t, w, `several namespaces ask for the name web.home.arpa, and DNS answers for namespace default`)

	// No query fails while another process takes over, and the name stays with its namespace.
	startDnsmasq(t, h.printer, "server=/home.arpa/192.168.3.33")
	replaced := make(chan struct{})
	var asking sync.WaitGroup
	asking.Go(func() {
		for last := false; !last; {
			select {
			case <-replaced:
				last = true
			default:
			}
			if err := digOnce(h.laptop, at+"web.home.arpa", web); err != nil {
				t.Error(err)
				return
			}
		}
	})
	r := w.Verb("up", "--replace", "--detach", "--upstream-dns", homePrinter)
	close(replaced)
	if asking.Wait(); r.Err != nil {
		t.Fatal(r.Output())
	}
	matchStatus(t, w, `web.home.arpa, and DNS answers for namespace default`)
	awaitDig(t, h.laptop, "@"+homePrinter+" web.home.arpa", web)
	awaitDig(t, w.Host, "@10.96.0.10 new.home.arpa", blog) // as pods ask

	netnstest.Run(t, w.Host, "nft", "add table inet mine; add chain inet mine in { type filter hook input priority 0; }; "+
		"add rule inet mine in iifname eth0 udp dport 53 drop")
	cure := matchStatus(t, w, `do not reach the zone of --lan-zone at port 53.* or run: (.*)`)[1]
	netnstest.Run(t, w.Host, "sh", "-c", cure)
	awaitDig(t, h.laptop, at+"web.home.arpa", web)
	netnstest.Run(t, w.Host, "nft", "delete table inet mine")
	w.Kubectl(t, "delete", "ingress", "web")
	awaitDig(t, h.laptop, at+"web.home.arpa", blog)
}

func TestTheLANZoneSharesTheMachineWithAResolver(t *testing.T) {
	t.Parallel()
	h := &home{}
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1", "--lan-access", "--lan-zone", "home.arpa"},
		IPv4: "the guide's addresses are of IPv4", Prepare: func(w *netnstest.Topology) {
			h.build(t, w.Host, w.Internet)
			startDnsmasq(t, w.Host, "server=/home.arpa/192.168.3.33#5300")
		}})
	cure := matchStatus(t, w, "not served at 192.168.3.33:53: another program has the port.*`minato (up .*)`")[1]
	if r := w.Verb(append(strings.Fields(cure), "--detach")...); r.Err != nil || strings.Contains(r.Output(), "problem") {
		t.Fatalf("%s: %v\n%s", cure, r.Err, r.Output())
	}
	w.Kubectl(t, "create", "service", "loadbalancer", "web", "--tcp=80")
	web := answerA(awaitAddress(t, w, "default", "service/web"))
	awaitDig(t, h.laptop, "@"+homeMachine+" web.default.home.arpa", web)
	awaitDig(t, w.Host, "@172.30.0.1 -p 5300 web.default.home.arpa", web)

	move := func(to string) {
		netnstest.Shell(t, w.Host, moveTo(to))
		awaitDig(t, h.laptop, "@"+to+" -p 5300 web.default.home.arpa", web)
	}
	move("192.168.3.44")
	move(homeMachine)

	// The zone gets a port as soon as it is free, and the status says how to open the firewall.
	other, err := w.Host.ListenPacket(t.Context(), "udp4", ":5301")
	if err != nil {
		t.Fatal(err)
	}
	r := w.Verb("up", "--replace", "--detach", "--lan-zone", "home.arpa:5301")
	if other.Close(); r.Err != nil || !strings.Contains(r.Output(), "problem: the zone home.arpa is not served") {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	netnstest.Run(t, w.Host, "nft", "add table ip mine; add chain ip mine in { type filter hook input priority 0; }; "+
		"add rule ip mine in udp dport 5301 reject")
	netnstest.Run(t, w.Host, "sh", "-c", matchStatus(t, w, `the zone of --lan-zone at port 5301.* or run: (.*)`)[1])
	awaitDig(t, h.laptop, "@"+homeMachine+" -p 5301 web.default.home.arpa", web)
	netnstest.Run(t, w.Host, "nft", "delete table ip mine")
}
