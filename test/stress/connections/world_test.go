//go:build linux

package connections

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"

	"minato/internal/sys/netns"
	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/podapi"
)

const (
	nodeCount = 4
	edgeNode  = 4 // has no pods, and alone announces the pool edge

	agentNamespace = "minato-system"
)

// world is the cluster of one round. Only the test's goroutine uses it, except for the API.
type world struct {
	t        *testing.T
	seed     uint64
	random   *rand.Rand // decides the actions
	began    time.Time
	history  []string
	dir      string
	current  string // the binary under test
	previous string // that of the last release; empty with -short

	lan      *lan
	client   netns.NS
	api      *fakeapi.Server
	user     *podapi.API // the API as minato's commands see it
	nodes    []*node
	agents   []*agent // also those that have ended
	services []*service
	pods     map[string]*pod // by name; also those that have ended
	traffic

	apiMu        sync.Mutex
	leases       map[string]string // their resource versions, by name
	statusWrites []string          // of Services
}

// node is a machine of the cluster.
type node struct {
	number int
	name   string
	*boot  // the latest one
	boots  []*boot
	agent  *agent
	ready  bool
}

// boot is the life of a node's kernel. Each time is zero until that has happened.
type boot struct {
	ns, podNS netns.NS
	api       *fakeapi.Endpoint

	started  time.Time
	killed   time.Time
	notReady time.Time
	rebooted time.Time // the next boot has begun
	replaced time.Time // the next boot is complete, with its agent and its pods
}

func (n *node) alive() bool { return n.killed.IsZero() }

// agent is a minato-agent process, with a PID namespace of its own, as in a container.
type agent struct {
	*netnstest.Process
	pod *corev1.Pod
}

func newWorld(t *testing.T, seed uint64, previous string) *world {
	w := &world{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 0)), began: time.Now(), lan: newLAN(t),
		dir: t.TempDir(), current: agenttest.Binary(t), previous: previous, api: fakeapi.New(), pods: map[string]*pod{},
		leases: map[string]string{}}

	w.api.Selectors = true
	w.user = podapi.New(t, http.HandlerFunc(w.serveUser))
	w.client = w.plugIn(client, "client")
	t.Cleanup(w.close)

	for number := 1; number <= nodeCount; number++ {
		n := &node{number: number, name: fmt.Sprint("node", number), ready: true}
		w.nodes = append(w.nodes, n)
		w.powerOn(n)
		w.publishNode(n, false)
	}
	w.createServices()
	for _, n := range w.nodes {
		n.agent = w.startAgent(n, w.current)
	}
	return w
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// clock formats a time like the agents' logs do.
func clock(t time.Time) string { return t.Format("15:04:05.000") }

// record adds a line to the history.
func (w *world) record(format string, v ...any) {
	w.history = append(w.history, clock(time.Now())+" "+fmt.Sprintf(format, v...))
}

// close reports a failure, and ends everything that runs.
func (w *world) close() {
	if w.t.Failed() {
		w.report()
	}

	for _, a := range w.agents {
		a.Stop(unix.SIGKILL)
	}
	for _, n := range w.nodes {
		n.api.Stop()
	}
	w.closeClients(func(*route) bool { return true })
	for _, p := range w.pods {
		p.stop()
	}
	w.running.Wait()
}

func (w *world) report() {
	lines := slices.Clone(w.history)
	for machine := 1; machine <= observer; machine++ {
		for _, s := range w.lan.silencesOf(machine) {
			lines = append(lines, fmt.Sprintf("%s     machine %d is silent for %s (planned: %t)", clock(s.from), machine,
				s.to.Sub(s.from).Round(time.Millisecond), s.planned))
		}
	}
	for _, addr := range w.addresses() {
		for _, m := range w.lan.movesOf(addr, w.began, time.Now()) {
			lines = append(lines, fmt.Sprintf("%s     node%d announces %s", clock(m.at), m.to, addr))
		}
	}
	slices.Sort(lines)

	w.t.Logf("history:\n%s\nto repeat the actions: make test-stress SUITE=connections FLAGS='-seed=%d -short=%t'",
		strings.Join(lines, "\n"), w.seed, testing.Short())
}

// plugIn returns a new machine on the LAN.
func (w *world) plugIn(machine int, name string) netns.NS {
	ns := w.lan.AddNode(name, lanAddr(machine).String()+"/24")
	netnstest.Shellf(w.t, ns, "ip link set eth0 address %s", macOf(machine))
	return ns
}

// powerOn gives a node an empty kernel. One further namespace has the addresses of all its pods.
func (w *world) powerOn(n *node) {
	n.boot = &boot{started: time.Now(), ns: w.plugIn(n.number, n.name), podNS: netnstest.NewNamespace(w.t, "pods")}
	n.boots = append(n.boots, n.boot)

	pods := fmt.Sprint("10.244.", n.number)
	netnstest.AddVethPair(w.t, n.ns, "pods", pods+".1/30", n.podNS, "eth0", pods+".2/30")
	netnstest.Shellf(w.t, n.podNS, "ip route add default via %s.1; ip route add local %[1]s.128/25 dev lo", pods)

	script := fmt.Sprintf("ip route add default dev eth0; ip route add %s.0/24 via %[1]s.2", pods)
	for other := 1; other <= nodeCount; other++ {
		if other != n.number {
			script += fmt.Sprintf("; ip route add 10.244.%d.0/24 via %s", other, lanAddr(other))
		}
	}
	netnstest.Shell(w.t, n.ns, script)

	n.api = fakeapi.Serve(w.t, n.ns, "127.0.0.1:6443", http.HandlerFunc(w.serveAgent))
}

// powerOff unplugs a node first, so that it cannot say goodbye to anybody.
func (w *world) powerOff(n *node) {
	w.lan.planSilence(n.number)
	n.killed = time.Now()
	w.lan.Unplug(n.name)

	n.agent.Stop(unix.SIGKILL)
	w.user.Remove(n.agent.pod)
	n.api.Stop()
	for _, p := range w.pods {
		if p.boot == n.boot {
			p.stop()
		}
	}
	netnstest.Shellf(w.t, w.lan.NS, "ip link delete %s", n.name)
}

// publishNode writes a Node, and the endpoints of the agents' Service.
func (w *world) publishNode(n *node, excluded bool) {
	labels := map[string]string{corev1.LabelHostname: n.name}
	if excluded {
		labels[corev1.LabelNodeExcludeBalancers] = ""
	}
	ready := corev1.ConditionUnknown
	if n.ready {
		ready = corev1.ConditionTrue
	}
	w.api.Set(&corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: n.name, Labels: labels},
		Spec:       corev1.NodeSpec{PodCIDRs: []string{fmt.Sprintf("10.244.%d.0/24", n.number)}},
		Status: corev1.NodeStatus{
			Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: lanAddr(n.number).String()}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}},
		},
	})

	agents := newSlice(agentNamespace, "minato-agent")
	agents.Ports = []discoveryv1.EndpointPort{{Name: new("proxy"), Port: new(int32(10256))}}
	for _, n := range w.nodes {
		agents.Endpoints = append(agents.Endpoints, discoveryv1.Endpoint{Addresses: []string{lanAddr(n.number).String()},
			NodeName: &n.name, Conditions: discoveryv1.EndpointConditions{Ready: new(n.ready)}})
	}
	w.api.Set(agents, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: agentNamespace, Name: "minato-agent"},
		Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone,
			Ports: []corev1.ServicePort{{Name: "proxy", Port: 10256}}}})
}

// startAgent starts an agent, and waits until its startup probe succeeds.
func (w *world) startAgent(n *node, binary string) *agent {
	name := fmt.Sprintf("agent-%d-on-%s", len(w.agents), n.name)
	state := filepath.Join(w.dir, n.name)
	w.must(os.MkdirAll(state, 0o700))

	cmd := exec.Command(binary, "--node-name", n.name, "--state-dir", state, "--agent-namespace", agentNamespace,
		"--kubeconfig", n.api.Kubeconfig, "--heartbeat-key-file", agenttest.HeartbeatKey(w.t),
		"--components=proxy,loadbalancer", "--cluster-cidr=10.244.0.0/16", "--service-cidr=10.96.0.0/12")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID, Pdeathsig: unix.SIGKILL}
	a := &agent{netnstest.StartProcess(w.t, n.ns, cmd), podapi.Pod("agent", agentNamespace, name, n.name)}
	w.agents = append(w.agents, a)

	container := podapi.Container(cmd.Process.Pid, binary)
	w.user.Add(a.pod, container)
	w.await(name+" has started", func() error {
		var out strings.Builder
		if container([]string{"/minato-agent", "--started", "--state-dir", state}, strings.NewReader(""), &out, &out) != 0 {
			return fmt.Errorf("its startup probe says: %s", &out)
		}
		return nil
	})
	return a
}

func (w *world) serveUser(out http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/version" {
		fmt.Fprint(out, "{}")
		return
	}
	w.api.ServeHTTP(out, r)
}

// serveAgent is the API. It keeps the writes to Leases, so that there is one leader. The Services have their addresses
// from the start, so the leader has no reason to write one.
func (w *world) serveAgent(out http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet {
		w.api.ServeHTTP(out, r)
		return
	}

	body, _ := io.ReadAll(r.Body)
	object, _, _ := scheme.Codecs.UniversalDeserializer().Decode(body, nil, nil)
	w.apiMu.Lock()
	defer w.apiMu.Unlock()

	lease, isLease := object.(*coordinationv1.Lease)
	if !isLease {
		if strings.Contains(r.URL.Path, "/services/") {
			w.statusWrites = append(w.statusWrites, fmt.Sprintf("%s %s %s", clock(time.Now()), r.URL.Path, body))
		}
		w.api.ServeHTTP(out, r)
		return
	}

	version, exists := w.leases[lease.Name]
	outdated := lease.ResourceVersion != "" && lease.ResourceVersion != version
	if outdated || exists && r.Method == http.MethodPost {
		http.Error(out, "", http.StatusConflict)
		return
	}
	w.api.Set(lease)
	w.leases[lease.Name] = lease.ResourceVersion
	out.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(out).Encode(lease) // an error means that the agent has gone
}

// takeStatusWrites returns the writes to Services since the last call.
func (w *world) takeStatusWrites() []string {
	w.apiMu.Lock()
	defer w.apiMu.Unlock()

	writes := w.statusWrites
	w.statusWrites = nil
	return writes
}
