//go:build linux

package agent_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/cli/client"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/installed"
	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/podapi"
	"minato/test/kit/poll"
)

// installation is a cluster whose pods the user's commands reach through pods/exec. Each pod is a real minato-agent
// with a namespace of process ids of its own, as in a container.
type installation struct {
	*lanCluster
	user   *podapi.API
	agents *account // keeps the Lease of the agents
	key    string
	cutAPI func() // the agents get no response any more
	nodes  map[int]*world
}

const outsider, backend, dnsPod, ingressPod = 10, 11, 21, 22 // machines on the LAN

func newInstallation(t *testing.T, nodes int) *installation {
	c := &installation{lanCluster: &lanCluster{t: t, lan: netnstest.NewLAN(t), api: fakeapi.New()},
		key: agenttest.HeartbeatKey(t), nodes: map[int]*world{}}
	c.api.Selectors, c.agents = true, c.newAccount()
	c.user = podapi.New(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/version" {
			fmt.Fprint(w, "{}")
		} else {
			c.api.ServeHTTP(w, r)
		}
	}))
	netnstest.ServeTCP(t, c.machine(backend).node, "server", lanAddr(backend)+":8080")
	reachable, cut := context.WithCancel(t.Context())
	c.cutAPI = cut
	for i := 1; i <= nodes; i++ {
		c.nodes[i] = c.machineWith(i, func(w http.ResponseWriter, r *http.Request) {
			if reachable.Err() != nil {
				panic(http.ErrAbortHandler)
			}
			ctx, cancel := context.WithCancel(r.Context())
			defer cancel()
			defer context.AfterFunc(reachable, cancel)()
			c.agents.ServeHTTP(w, r.WithContext(ctx))
		})
		netnstest.Run(t, c.nodes[i].node, "ip", "route", "add", "default", "dev", "eth0")
		c.api.Set(fakeapi.ReadyNode(lanNode(i), lanAddr(i)))
	}
	c.headless("minato-system", "minato-agent")
	c.api.Set(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "default"}},
		&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
			Data: map[string]string{"config": "address-pools: [{name: all, protocol: layer2, addresses: [172.30.0.192/27]}]"}},
		fakeapi.EndpointSlice("web", 8080, lanAddr(backend)),
		balancerAt(lanAddr(200)))
	return c
}

func (c *installation) newAccount() *account {
	return &account{api: c.api, rights: map[string]bool{}, patches: map[string]string{}}
}

// container is a running minato-agent.
type container struct{ *netnstest.Process }

// startPod runs minato-agent on a machine, and adds its pod to the API.
func (c *installation) startPod(w *world, pod *corev1.Pod, args ...string) container {
	c.t.Helper()
	args = append(args, "--kubeconfig", w.kubeconf, "--agent-namespace", "minato-system")
	cmd := exec.Command(agenttest.Binary(c.t), args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID}

	running := container{netnstest.StartProcess(c.t, w.node, cmd)}
	c.user.Add(pod, running.exec)
	return running
}

// exec is the container runtime.
func (c container) exec(command []string, in io.Reader, out, errs io.Writer) int {
	return podapi.Container(c.Pid(), c.Path)(command, in, out, errs)
}

func (c *installation) startAgent(i int, name string, more ...string) container {
	w := c.nodes[i]
	return c.startPod(w, podapi.Pod("agent", "minato-system", name, lanNode(i)), append([]string{
		"--node-name", lanNode(i), "--components=proxy,loadbalancer", "--heartbeat-key-file", c.key, "--state-dir", w.state,
		"--cluster-cidr=10.244.0.0/16"}, more...)...)
}

// command runs a command line of minato until ctx ends, and returns the exit code.
func (c *installation) command(ctx context.Context, line string, out, errs io.Writer) int {
	o := new(client.Options)
	root := client.NewRoot(o, client.DoctorCommand(o, nil))
	root.SetOut(out)
	root.SetErr(errs)
	root.SetArgs(append(strings.Fields(line), "--kubeconfig", c.user.Kubeconfig))
	err := root.ExecuteContext(ctx)
	exit := &client.ExitError{Code: 1, Err: err}
	if err == nil {
		return 0
	} else if errors.As(err, &exit); exit.Err != nil {
		fmt.Fprintln(errs, "minato:", exit.Err)
	}
	return exit.Code
}

// expect repeats a command until it has this exit code, and its output matches all patterns. A space in a pattern
// stands for any number of them, and ^ and $ for the ends of a line. A pattern that starts with ! must not match.
func (c *installation) expect(line string, code int, patterns ...string) (output string) {
	c.t.Helper()
	poll.OK(c.t, func() error {
		var out bytes.Buffer
		got := c.command(c.t.Context(), line, &out, &out)
		if output = out.String(); got != code {
			return fmt.Errorf("minato %s ends with %d, want %d:\n%s", line, got, code, output)
		}
		for _, p := range patterns {
			pattern, absent := strings.CutPrefix(p, "!")
			if regexp.MustCompile("(?m)"+strings.ReplaceAll(pattern, " ", " +")).MatchString(output) == absent {
				return fmt.Errorf("the output of minato %s does not fit %q:\n%s", line, p, output)
			}
		}
		return nil
	})
	c.t.Logf("$ minato %s\n%s", line, output)
	return output
}

func TestCommandsAskThePodsOfACluster(t *testing.T) {
	t.Parallel()
	c := newInstallation(t, 2)
	for _, command := range []string{"status", "show dns", "diff", "flows", "doctor"} {
		c.expect(command, 1, "^minato: minato is not installed in this cluster.*`explain`.* work without", "!sudo")
	}
	c.startAgent(1, "agent-1")
	c.startAgent(2, "agent-2")
	c.startPod(c.machineWith(dnsPod, c.newAccount().ServeHTTP), podapi.Pod("dns", "kube-system", "dns-1", "node1"),
		"--workload=dns")
	c.startPod(c.machineWith(ingressPod, c.newAccount().ServeHTTP),
		podapi.Pod("ingress", "minato-system", "ingress-1", "node2"), "--workload=ingress")
	proxies := &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Namespace: "minato-system", Name: "minato-ingress"},
		Status: appsv1.DeploymentStatus{ReadyReplicas: 1}}
	proxies.Spec.Template.Labels = map[string]string{"app.kubernetes.io/name": "minato-ingress", "minato.io/class": "minato"}
	proxies.Spec.Template.Spec.Containers = []corev1.Container{{Name: "ingress"}}
	c.api.Set(proxies, &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "minato"},
		Spec: networkingv1.IngressClassSpec{Controller: "minato.io/ingress"}},
		&networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "site"},
			Spec: networkingv1.IngressSpec{IngressClassName: new("minato"),
				Rules: []networkingv1.IngressRule{{Host: "shop.example.com"}}}})
	c.expect("status -v", 0, "^minato "+agenttest.Version+", 4 pods, agents on 2 nodes; API http",
		"^node1 agent-1 "+agenttest.Version+" proxy,loadbalancer (yes|-) 2 ok$", "^node. agent-. .* yes 2 ok$",
		"^node1 dns-1 "+agenttest.Version+" dns yes 2 ok$", "^node2 ingress-1 "+agenttest.Version+" ingress yes 2 ok$",
		"^172.30.0.200 default/web node.$", "^ingress minato-ingress ok$", "!heartbeats")

	// The oracle for the announcer is the node that a client on the LAN has reached.
	lan, announcer := c.machine(outsider).node, ""
	poll.OK(t, func() error {
		netnstest.Run(t, lan, "ip", "neighbour", "flush", "all")
		answer, err := netnstest.EchoWithShortTimeout(lan, "tcp", lanAddr(200)+":80")
		if err != nil {
			return err
		}
		announcer = map[string]string{lanAddr(1): "node1", lanAddr(2): "node2"}[answer.Peer.String()]
		var out bytes.Buffer
		var s installed.Status
		c.command(t.Context(), "status -o json", &out, t.Output())
		if err := json.Unmarshal(out.Bytes(), &s); err != nil || len(s.Addresses) != 1 || s.Addresses[0].Node != announcer {
			return fmt.Errorf("%q announces, but the status is %s (%v)", announcer, &out, err)
		}
		return nil
	})
	c.expect("status -v --node node2", 0, "agent-2", "ingress-1", "!agent-1")
	c.expect("show announcements", 0, "^172.30.0.200 "+announcer+" all default/web")
	c.expect("show dns -v svc/web", 0, `^web.default.svc.cluster.local.*10\.96\.0\.1$`,
		"view of pod kube-system/dns-1 on node1")
	c.expect("show routes -v", 0, "shop.example.com", "ingress-1")
	c.expect("show nftables --node node2 -o json", 0, `"endpoints":\["172.30.0.11:8080"\]`, "!view of")
	c.expect("show frontends svc/wbe", 1, "^minato: there is no Service default/wbe; did you mean web")
	c.expect("show dns --node node2", 1, "^minato: there are no dns to show")
	c.expect("diff --node node9", 1, `^minato: no pod of minato is on a node named "node9"`)
	c.expect("doctor", 0, "^ok pods", "^ok leaders", "^ok heartbeats all are received, among 2 agents",
		"^ok addresses 1 announced",
		"^ok kernel the rules are as expected on 2 nodes", "^ok forwarding", "^warn dns the DNS pods get no queries")
	c.expect("explain -v 172.30.0.200:80 --from lan", 0, announcer+" announces 172.30.0.200",
		"^counted by the kernel of "+announcer,
		"the agent of node. receives heartbeats from node.$", "!^kernel", "!own proxy decides", "!has programmed")
	c.expectFlows()
	c.expectReports(lan)
	c.expectKernel()

	netnstest.Run(t, c.nodes[1].node, "sysctl", "-qw", "net.ipv4.ip_forward=0")
	c.expect("doctor", 1, "^fail forwarding node1: net.ipv4.ip_forward is 0")
	c.lan.Unplug(lanNode(2))
	c.expect("status -v", 0, "^warning: no heartbeats from node2 reach node1")

	c.user.Deny("pods/exec minato-system")
	const right = "this account lacks the permission `create pods/exec` in namespace minato-system"
	c.expect("status -v", 0, `^node1 agent-1 \(image v1\) .* Ready, but not asked`, " dns yes 2 ok$",
		"^not checked: .*"+right)
	c.expect("diff", 1, "^minato: not checked: node1, node2: "+right)
	c.expect("flows -v --l7", 1, "^not watched: .*ingress-1.*: "+right, "!no route")
	c.expect("explain -v 10.96.0.1:80", 0, "^verdict delivered", right, "!^counted")
}

// expectFlows compares flows with the connections that a node opens.
func (c *installation) expectFlows() {
	t := c.t
	connect := func(ctx context.Context) (local string, err error) {
		conn, err := c.nodes[2].node.DialContext(ctx, "tcp", vip)
		if err != nil {
			return "", err
		}
		t.Cleanup(func() { conn.Close() })
		return conn.LocalAddr().String(), nil
	}
	c.expect("flows minato-system/minato-agent", 0, "^minato-system/minato-agent is headless")
	c.expect("flows svc/wbe", 1, "^minato: there is no Service default/wbe")
	local, err := connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c.expect("flows -v svc/web", 0, `\ANODE PROTO`, "^node2 tcp "+local+" default/web "+vip+" 172.30.0.11:8080 ")

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	in, out := io.Pipe()
	var watching sync.WaitGroup
	watching.Go(func() {
		if code := c.command(ctx, "flows --watch -o json", out, t.Output()); code != 0 {
			t.Errorf("the watch ends with %d", code)
		}
		out.Close()
	})
	seen := make(chan flows.Flow, 1)
	watching.Go(func() {
		for objects, f := json.NewDecoder(in), (flows.Flow{}); objects.Decode(&f) == nil; {
			if f.Event == "new" && len(seen) == 0 {
				seen <- f
			}
		}
	})
	var opened []string
	poll.OK(t, func() error { // the watch may not have begun yet
		local, err := connect(ctx)
		if opened = append(opened, local); len(seen) == 0 {
			return errors.Join(err, errors.New("the watch prints nothing"))
		}
		return nil
	})
	stop()
	watching.Wait()
	if f := <-seen; f.Node != "node2" || !slices.Contains(opened, f.Client.String()) {
		t.Errorf("the watch prints %+v for the connections from %v", f, opened)
	}
}

// expectKernel lets the kernel of node2 differ.
func (c *installation) expectKernel() {
	t, node := c.t, c.nodes[2].node
	c.expect("diff", 0, `\A\z`)
	c.expect("explain -v 10.96.0.1:80 --from node/node2", 0, "^counted by the kernel of node2.*: [1-9][0-9]* forwarded",
		"!^kernel")
	c.expect("explain -v 172.30.0.2:30080 --from lan", 0, "^counted by the kernel of node2", "!^kernel")
	c.expect("explain -v 172.30.0.2:10256 --from node/node1", 0, "listens")
	c.expect("explain -v 172.30.0.2:81 --from node/node1", 3, "^verdict refused")

	ctx, stop := context.WithCancel(t.Context())
	var damaging sync.WaitGroup
	damaging.Go(func() {
		for ctx.Err() == nil { // the agent repairs it each second
			_, _ = netnstest.TryRun(node, "nft", "flush map ip minato svc")
		}
	})
	defer damaging.Wait()
	defer stop()
	c.expect("diff", 1, "^node2: missing in ip minato: .*default/web", "!node1")
	c.expect("explain -v 172.30.0.2:30080 --from lan", 4,
		"^verdict dropped.*\ncause the kernel of node2 lacks this address")
}

func TestCommandsAskTheAgentThatServesTheNode(t *testing.T) {
	t.Parallel()
	c := newInstallation(t, 1)
	old := c.startAgent(1, "old")
	c.expect("status -v", 0, "^node1 old .* ok$")

	// The host has the agent's network, but may not use its socket. Neither may another user of its container.
	name, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", old.Pid()))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := c.nodes[1].node.DialContext(t.Context(), "unix", "@minato-control/"+name)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "GET /status HTTP/1.0\r\n\r\n")
	if answer, _ := io.ReadAll(conn); len(answer) > 0 {
		t.Errorf("a process of the host gets %q", answer)
	}
	out, _ := exec.Command("nsenter", "--target", fmt.Sprint(old.Pid()), "--pid", "--net", "--setuid=65532",
		agenttest.BinaryForAllUsers(t), "--control").CombinedOutput()
	if !strings.Contains(string(out), "it belongs to another user or another container") {
		t.Errorf("another user gets %q", out)
	}

	// This agent never gets a complete state, so the old one goes on.
	stuck := c.startPod(c.nodes[1], podapi.Pod("agent", "minato-system", "stuck", "node1"), "--node-name=wrong",
		"--components=proxy", "--state-dir", c.nodes[1].state)
	c.expect("status -v", 1, "^node1 stuck .* not ready: the cluster has no Node wrong$", "^node1 old .* ok$")
	c.expect("diff", 0, `\A\z`)
	c.expect("show frontends -v", 0, "10.96.0.1:80", "view of pod minato-system/old")

	c.startAgent(1, "new", "--components=proxy,dns,loadbalancer,ingress") // as in the plain manifests
	c.expect("status -v", 1, "^node1 new .* ok$", "^node1 old .* ok; replaced by a newer agent$")
	c.expect("show frontends -v", 0, "10.96.0.1:80", "view of pod minato-system/new")
	c.expect("show dns -v", 0, "^web.default.svc.cluster.local")
	c.expect("show routes -v", 0)
	stuck.Stop(os.Kill)

	c.cutAPI()
	c.expect("status -v", 1, "^node1 new .* no connection to the API: ")
}
