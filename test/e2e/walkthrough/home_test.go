//go:build linux

package walkthrough

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// home is a network such as the article's, with a router, the machine that runs minato, a laptop and a printer.
type home struct {
	w               *world.World
	s               *source
	laptop, printer netns.NS
	pods            []pod
}

// Addresses at home. The machine has the one that the article gives to the Service with an externalIP.
const (
	homeRouter  = "192.168.3.1"
	homeMachine = "192.168.3.33"
	homeLaptop  = "192.168.3.50"
	homePrinter = "192.168.3.101" // in the range that load balancers get
)

// loseAddress is a command that takes the machine's IPv4 address away. That of IPv6 stays.
const loseAddress = "ip -4 address flush dev eth0 scope global"

// moveTo returns the commands that give the machine another address in the LAN.
func moveTo(address string) string {
	return loseAddress + "; ip address add " + address + "/24 dev eth0; ip route replace default via " + homeRouter
}

// build joins the machine to the network, in place of its link to the internet.
func (h *home) build(t *testing.T, machine netns.NS, internet netns.NS) {
	lan := netnstest.NewLAN(t)
	lan.Connect("router", internet, "home0", homeRouter+"/24")
	lan.Connect("machine", machine, "eth0", homeMachine+"/24")
	h.laptop, h.printer = lan.AddMachine("laptop", homeLaptop+"/24"), lan.AddMachine("printer", homePrinter+"/24")
	for _, ns := range []netns.NS{machine, h.laptop, h.printer} {
		netnstest.Run(t, ns, "ip", "route", "replace", "default", "via", homeRouter)
	}
	if world.DualStack() {
		netnstest.Run(t, internet, "ip", "address", "add", "fd00:3::1/64", "dev", "home0", "nodad")
		netnstest.Run(t, machine, "ip", "address", "add", "fd00:3::33/64", "dev", "eth0", "nodad")
		netnstest.Run(t, machine, "ip", "route", "replace", "default", "via", "fd00:3::1")
	}
}

// startHome brings the machine up as the one node of a cluster.
func startHome(t *testing.T, images []string, prepare func(machine netns.NS), up ...string) *home {
	h := &home{}
	h.w = world.Start(t, world.Config{
		Up:     append([]string{"--host"}, up...),
		Images: images,
		IPv4:   "the article's addresses are of IPv4",
		Prepare: func(w *netnstest.Topology) {
			h.build(t, w.Host, w.Internet)
			if prepare != nil {
				prepare(w.Host)
			}
		},
	})
	return h
}

// onLaptop asks for a page from another machine at home.
func (h *home) onLaptop(url string, flags ...string) func() world.Result {
	return func() world.Result {
		out, err := netnstest.TryRun(h.laptop, append([]string{"curl", "-sS", "-m", "3", url}, flags...)...)
		return world.Result{Stdout: out, Err: err}
	}
}

func TestHome(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	images := []string{"nginx", "nginx:1.12", "redis:3.2", "centos:7"}
	// another resolver and another web server, on all addresses of the machine
	h := startHome(t, images, func(machine netns.NS) {
		netnstest.ServeUDP(t, machine, "resolver", "0.0.0.0:53")
		netnstest.ServeTCP(t, machine, "resolver", "0.0.0.0:53")
		netnstest.ServeTCP(t, machine, "web", "0.0.0.0:80")
	}, "--lb-range", "192.168.3.100-192.168.3.110")
	fromEach(t, "003-expose", everyWay, func(t *testing.T, s *source) {
		h.s = s
		t.Run("TheNodeIsTheMachine", h.node)
		t.Run("ExternalIP", h.externalIP)
		t.Run("NodePort", h.nodePort)
		t.Run("LoadBalancer", h.loadBalancer)
		t.Run("AnAddressOfAnotherMachineIsNotGiven", h.taken)
		e := ways{h.w, s}
		t.Run("Headless", e.headless)
		t.Run("ExternalName", e.externalName)
		t.Run("Selectorless", h.selectorless)
		t.Run("IngressBesideAnotherWebServer", h.ingress)
		t.Run("Kubectl", h.kubectl)
		t.Run("Delete", h.remove)
	})
}

func TestAHostNetworkPodOfAHostNodeHasTheNameAndThePortsOfTheMachine(t *testing.T) {
	t.Parallel()
	name, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	h := startHome(t, []string{"busybox"}, nil)
	h.w.Kubectl(t, "run", "web", "--image=busybox", `--overrides={"spec":{"hostNetwork":true}}`, "--", "sh", "-c",
		"hostname >/tmp/index.html; exec httpd -f -p 8080 -h /tmp")
	poll.OKWithin(t, podTime, func() error {
		if r := h.onLaptop("http://" + homeMachine + ":8080")(); r.Stdout != name+"\n" {
			return fmt.Errorf("the pod answers %q, %v; want %q", r.Stdout, r.Err, name)
		}
		return nil
	})
	h.w.Kubectl(t, "wait", "pod/web", "--for=jsonpath={.status.podIP}="+homeMachine, "--timeout="+podTime.String())
}

func TestAHostNodeFollowsTheMachineToAnotherAddress(t *testing.T) {
	t.Parallel()
	h := startHome(t, []string{}, nil)
	h.w.Kubectl(t, "create", "service", "loadbalancer", "waits", "--tcp=80")
	wantNode := func(addr string) {
		t.Helper()
		poll.OKWithin(t, podTime, func() error {
			r := h.w.Verb("kubectl", "get", "nodes", "-o", "wide")
			if !regexp.MustCompile(`\sReady\s.*\s` + regexp.QuoteMeta(addr) + `\s`).MatchString(r.Stdout) {
				return fmt.Errorf("no Ready node at %s:\n%s", addr, r.Output())
			}
			return nil
		})
	}
	move := func(to string) { netnstest.Shell(t, h.w.Host, moveTo(to)) }
	wantNode(homeMachine)
	poll.OKWithin(t, netTime, func() error {
		if out := h.w.Kubectl(t, "describe", "service", "waits"); !strings.Contains(out,
			"minato up --host --lb-range FIRST-LAST") {
			return fmt.Errorf("no Event says how to get an address:\n%s", out)
		}
		return nil
	})
	move("192.168.3.44")
	wantNode("192.168.3.44")
	h.w.Kill(t) // what is left of it goes with `minato delete`
	move(homeMachine)
}

func (h *home) node(t *testing.T) {
	name, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	wantRow(t, h.w.Kubectl(t, "get", "node", "-o", "wide"), strings.ToLower(name), "Ready", "<none>", `\S+`, `\S+`,
		regexp.QuoteMeta(homeMachine), `.*`)
	for _, port := range []string{"10249", "10250"} { // metrics and the kubelet
		if r := h.onLaptop("http://" + homeMachine + ":" + port + "/metrics")(); strings.Contains(r.Stdout, "# HELP") {
			t.Errorf("everybody at home can read the metrics at port %s", port)
		}
	}
	if r := h.onLaptop("https://"+homeMachine+":6443/api/v1/secrets", "-k")(); !strings.Contains(r.Stdout, "Forbidden") {
		t.Errorf("a stranger asks the API for secrets: %s %v", r.Stdout, r.Err)
	}
}

func (h *home) externalIP(t *testing.T) {
	e := ways{h.w, h.s}
	h.pods = e.sample(t)
	h.s.shell(t, h.w, applyExternalIP)
	wantRow(t, h.s.shell(t, h.w, "kubectl get service"), "sample-externalip", "ClusterIP", anAddr, `192\.168\.3\.33`,
		"8080/TCP", `\S+`)
	h.s.shell(t, h.w, "kubectl get pod -o=wide")
	wantAll(t, h.pods, h.onLaptop("http://192.168.3.33:8080"))
	h.s.shell(t, h.w, deleteExternalIP)
}

func (h *home) nodePort(t *testing.T) {
	h.s.once(t, h.w, applySampleNP)
	wantAll(t, h.pods, h.onLaptop("http://192.168.3.33:30080"))
	if r := h.w.Verb("service", "sample-nodeport", "--url"); r.Stdout != "http://192.168.3.33:30080\n" {
		t.Errorf("minato service: %q", r.Output())
	}
	if r := h.w.Verb("explain", "192.168.3.33:30080", "--from", "lan"); !strings.Contains(r.Stdout, "delivered") {
		t.Errorf("explain: %s", r.Output())
	}
}

func (h *home) loadBalancer(t *testing.T) {
	e := ways{h.w, h.s}
	e.balanced(t)
	curl := strings.Fields(h.s.line(t, "curl -s http://192.168.3.100:8080"))
	wantAll(t, h.pods, h.onLaptop(curl[len(curl)-1]))
	wantAll(t, h.pods, func() world.Result { return h.w.Shell("/", strings.Join(curl, " ")) }) // the machine itself
	if r := h.w.Verb("explain", "192.168.3.100:8080", "--from", "lan"); !strings.Contains(r.Stdout, "delivered") {
		t.Errorf("explain: %s", r.Output())
	}
}

// taken has a Service ask for the address of the printer.
func (h *home) taken(t *testing.T) {
	h.w.Kubectl(t, "expose", "deployment", "sample-deployment", "--name=printer", "--type=LoadBalancer", "--port=8080",
		"--target-port=80", "--load-balancer-ip="+homePrinter)
	h.w.Kubectl(t, "expose", "deployment", "sample-deployment", "--name=any", "--type=LoadBalancer", "--port=8080",
		"--target-port=80")
	t.Cleanup(func() { h.w.Kubectl(t, "delete", "service", "printer", "any") })
	mac := regexp.MustCompile(`link/ether (\S+)`).FindStringSubmatch(netnstest.Run(t, h.printer, "ip", "link", "show",
		"eth0"))[1]
	poll.OKWithin(t, netTime, func() error {
		out := h.w.Kubectl(t, "describe", "service", "printer")
		if !strings.Contains(out, homePrinter+`" is used by another machine on the LAN, `+mac) {
			return fmt.Errorf("no Event names %s:\n%s", mac, out)
		}
		_, err := netip.ParseAddr(h.w.Kubectl(t, "get", "service", "any", "-o",
			"jsonpath={.status.loadBalancer.ingress[0].ip}"))
		return err
	})
	if got := h.w.Kubectl(t, "get", "service", "any", "-o",
		"jsonpath={.status.loadBalancer.ingress[0].ip}"); got == homePrinter {
		t.Errorf("a Service has the printer's address %s", got)
	}
}

func (h *home) selectorless(t *testing.T) {
	ways{h.w, h.s}.outsideServers(t)
	h.s.once(t, h.w, applyNoSelector)
	h.s.shell(t, h.w, "kubectl get service")
	h.s.shell(t, h.w, "kubectl describe svc sample-none-selector")
	ip := clusterIP(t, h.w, "default", "sample-none-selector")
	curl := h.s.line(t, "curl "+ip+":8080")
	poll.OKWithin(t, netTime, func() error {
		if r := h.w.Shell("/", curl+" -s -m 3"); !strings.Contains(r.Stdout, "the internet greets") {
			return fmt.Errorf("%s: %v %s", curl, r.Err, r.Output())
		}
		return nil
	})
}

// ingress is at the address of its load balancer, because the web server of the machine has port 80.
func (h *home) ingress(t *testing.T) {
	e := ways{h.w, h.s}
	e.applyExample(t, "ingress-apps.yaml")
	e.applyExample(t, "ingress.yaml")
	shop := readyPods(t, h.w, "default", "app=shop", 2)
	at := e.ingressAddress(t, "80")
	names := map[string]bool{}
	poll.OKWithin(t, netTime, func() error {
		r := h.onLaptop("http://shop.example.com/", "--connect-to", "::"+at+":")()
		name, ok := strings.CutPrefix(strings.TrimSpace(r.Stdout), "shop ")
		if !ok {
			return fmt.Errorf("at %s: %v %s", at, r.Err, r.Stdout)
		}
		if names[name] = true; len(names) < len(shop) {
			return fmt.Errorf("only %v", names)
		}
		return nil
	})
	if a, err := netnstest.Echo(h.laptop, "tcp", homeMachine+":80"); err != nil || a.Name != "web" {
		t.Errorf("the other web server: %v %v", a, err)
	}
}

// kubectl is used from the laptop, with a copy of the machine's kubeconfig.
func (h *home) kubectl(t *testing.T) {
	config, err := os.ReadFile(h.w.Kubeconfig())
	if err != nil {
		t.Fatal(err)
	}
	copied := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(copied, []byte(strings.ReplaceAll(string(config), "127.0.0.1", homeMachine)),
		0o600); err != nil {
		t.Fatal(err)
	}
	for _, argv := range h.w.Kubectls() {
		if slices.Contains(argv, "--name") {
			continue // it finds its instance on this machine alone
		}
		out, err := netnstest.TryRun(h.laptop, append(argv, "--kubeconfig", copied, "get", "pods")...)
		if err != nil || !strings.Contains(out, h.pods[0].Name) {
			t.Errorf("%v %s", err, out)
		}
	}
}

func (h *home) remove(t *testing.T) {
	for _, file := range strings.Split(strings.TrimPrefix(deleteAll, "kubectl delete -f "), " -f ") {
		h.w.Must(t, "kubectl", "apply", "-f", h.s.dir+"/"+file)
	}
	h.w.Shell(h.s.dir, h.s.line(t, deleteAll))
	h.w.Kubectl(t, "delete", "configmap", "config", "-n", "metallb-system", "--ignore-not-found")
	poll.OKWithin(t, podTime, func() error {
		if left := h.w.Kubectl(t, "get", "pod", "-o", "name"); left != "" {
			return fmt.Errorf("still there: %s", left)
		}
		return nil
	})
	for _, address := range []string{"192.168.3.33:8080", "192.168.3.33:30080", "192.168.3.100:8080"} {
		if r := h.onLaptop("http://" + address)(); r.Err == nil {
			t.Errorf("%s still answers: %q", address, r.Stdout)
		}
	}
}
