package installed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/version"
	"minato/internal/text/checklist"
	"minato/test/kit/podapi"
	"minato/test/kit/promises"
)

func TestPodsCountOnlyInTheNamespacesOfAnInstallation(t *testing.T) {
	tenant := func() *corev1.Pod { // may not use the host's network
		p := podapi.Pod(WorkloadAgent, "tenant", "fake", "node1")
		p.Spec.HostNetwork = false
		return p
	}
	agent := func(namespace string) *corev1.Pod { return podapi.Pod(WorkloadAgent, namespace, "a", "node1") }
	evicted := agent("minato-system")
	evicted.Status.Phase = corev1.PodFailed
	for name, tt := range map[string]struct {
		pods       []*corev1.Pod
		flag, want string
		denied     []string
	}{
		"the chart": {pods: []*corev1.Pod{agent("minato-system"), podapi.Pod(WorkloadDNS, "kube-system", "d", "node1"),
			agent("tenant")}, want: "minato-system kube-system"},
		"the plain manifests": {pods: []*corev1.Pod{agent("kube-system")}, want: "kube-system"},
		"another namespace": {pods: []*corev1.Pod{agent("net"), podapi.Pod(WorkloadIngress, "net", "i", "node1"), tenant()},
			want: "net net"},
		"two other namespaces": {pods: []*corev1.Pod{agent("a"), agent("b")},
			want: "the namespaces a, b all have agents; choose one with --agent-namespace"},
		"the flag decides":    {pods: []*corev1.Pod{agent("a"), agent("b")}, flag: "b", want: "b"},
		"only a tenant's pod": {pods: []*corev1.Pod{tenant()}, want: ErrNotInstalled.Error()},
		"only an evicted pod": {pods: []*corev1.Pod{evicted}, want: ErrNotInstalled.Error()},
		"rights in one namespace": {pods: []*corev1.Pod{agent("minato-system")},
			denied: []string{"pods ", "pods kube-system"}, want: "minato-system"},
		"no rights": {pods: []*corev1.Pod{agent("minato-system")},
			denied: []string{"pods ", "pods kube-system", "pods minato-system"},
			want: "this account may not list pods in namespace minato-system and kube-system, so it cannot find minato; " +
				"ask for the permission `list pods` there, or name minato's namespace with --agent-namespace"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.Deny(tt.denied...)
			for _, p := range tt.pods {
				w.Add(p, nil)
			}
			pods, _, err := w.open(tt.flag).findPods(t.Context(), "")
			var got []string
			for _, p := range pods {
				got = append(got, p.Namespace)
			}
			if err != nil {
				got = append(got, err.Error())
			}
			if strings.Join(got, " ") != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestStatusNamesTheFaultOfEachPod(t *testing.T) {
	w := newWorld(t)
	now := time.Unix(1000, 0) // the clock of the pods is not that of the user
	behind := func(seconds time.Duration) report.Pod {
		r := proxy
		r.Time, r.Components = now, []report.ComponentStatus{{RevisionsBehind: 1,
			Entry: status.Entry{Component: "nftables", BehindSince: now.Add(-seconds * time.Second)}}}
		return r
	}
	w.agent("node1", reporting(behind(2), nil))
	w.agent("node2", reporting(behind(30), nil))
	w.agent("node3", guarded)
	w.agent("node4", crashing)
	w.agent("node5", reporting(report.Pod{Version: "v3", EnabledComponents: proxy.EnabledComponents,
		Problems: []report.ComponentError{{Part: "not ready", Error: "no Node"}}}, nil))
	pulling := podapi.Pod(WorkloadDNS, "kube-system", "dns", "node1")
	pulling.Status.ContainerStatuses[0].State = corev1.ContainerState{
		Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}
	w.Add(pulling, nil)
	w.Add(podapi.Pod(WorkloadIngress, "minato-system", "ingress", "node1"),
		reporting(report.Pod{Version: "v2", EnabledComponents: []string{"ingress"}, Serving: true}, nil))
	s := w.status()
	expectText(t, s.formatVerbose(), `minato v2 and v3, 7 pods, agents on 5 nodes

NODE POD VERSION JOBS LEADER SERVICES STATE
node1 agent-node1 v2 proxy - 7 ok
node2 agent-node2 v2 proxy - 7 nftables: behind
node3 agent-node3 (image v1) - - - ok; Ready, but not asked
node4 agent-node4 (image v1) - - - no answer: no socket
node5 agent-node5 v3 proxy - - not ready: no Node
node1 dns (image v1) - - - not running: ImagePullBackOff
node1 ingress v2 ingress - 0 ok

problem: the Ingress pods of class minato have no leader, so they write no status and no Events; an election takes up to 20 s
not checked: agent-node3: `+guardedReason)
	var healthy []string
	for _, p := range filter(s.Pods, func(p PodStatus) bool { return p.Healthy }) {
		healthy = append(healthy, p.Name)
	}
	if want := []string{"agent-node1", "agent-node3", "ingress"}; s.Healthy || !slices.Equal(healthy, want) {
		t.Errorf("the cluster is healthy: %t; so are %v, want %v", s.Healthy, healthy, want)
	}
}

func TestStatusTakesTheWordOfTheNodeThatAnnounces(t *testing.T) {
	w := newWorld(t)
	address := func(last byte, node string, announced bool, reason string) report.Address {
		return report.Address{Address: netip.AddrFrom4([4]byte{192, 0, 2, last}), Services: []string{"default/web"},
			Node: node, Announced: announced, Reason: reason}
	}
	balancer := func(leader bool, hears string, all ...report.Address) podapi.Process {
		return reporting(report.Pod{Version: "v2", EnabledComponents: []string{"loadbalancer"}, Serving: true, Leader: leader,
			Addresses: all, SendsHeartbeats: true, Heartbeats: []report.Heartbeat{{Node: hears, State: "heard"}}}, nil)
	}
	w.agent("node1", balancer(true, "node2", address(1, "node2", false, ""), address(2, "node2", false, ""),
		address(3, "", false, "no endpoint is ready"), address(4, "node1", true, ""), address(10, "node3", false, "")))
	w.agent("node2", balancer(false, "node2", address(1, "node2", true, ""), address(2, "node2", false,
		"no such interface"),
		address(4, "node2", true, "")))
	_, got, _ := strings.Cut(w.status().formatVerbose(), "\nADDRESS")
	expectText(t, got, `SERVICES ANNOUNCED BY
192.0.2.1 default/web node2
192.0.2.2 default/web no node: no such interface
192.0.2.3 default/web no node: no endpoint is ready
192.0.2.4 default/web node1
192.0.2.10 default/web no node: node3 is chosen, but its agent was not queried or has not answered

warning: both node1 and node2 announce 192.0.2.4
warning: no heartbeats from node1 reach node2`)
}

func TestNodesThatFailReduceTheAnswer(t *testing.T) {
	w := newWorld(t)
	const flow = `{"node":"node2","protocol":"tcp","client":"10.0.0.1:1",` +
		`"service":"default/web","frontend":"10.96.0.1:80"}` + "\n"
	w.agent("node1", guarded)
	w.agent("node2", reporting(proxy, map[string]string{"/diff": `["missing: x"]`, "/show/nftables": "rules\n",
		"/flows": flow + `{"event":"end of list"}`}))
	w.agent("node3", reporting(proxy, map[string]string{"/diff": "null", "/flows": "", "/show/nftables": "rules\n"}))
	c, q := w.open(""), controlsocket.Query{Output: controlsocket.OutputText, Verbose: true}
	const unchecked = "not checked: node1: " + guardedReason

	var out bytes.Buffer
	if equal, err := c.Diff(t.Context(), q, &out); equal || fmt.Sprint(err) != unchecked ||
		out.String() != "node2: missing: x\n" {
		t.Errorf("diff: %t, %v, %q", equal, err, &out)
	}
	out.Reset()
	if by, err := c.Show(t.Context(), "nftables", "", q, &out); err != nil || by.Node == "node1" ||
		out.String() != "rules\n" {
		t.Errorf("show: %s, %v, %q", by.Node, err, &out)
	}
	out.Reset()
	err := c.Flows(t.Context(), q, &out, nil)
	if want := unchecked + "\nnot checked: node3: the pod has closed the connection"; fmt.Sprint(err) != want ||
		!strings.Contains(out.String(), "default/web 10.96.0.1:80") {
		t.Errorf("flows: %v, %q", err, &out)
	}
}

func TestANodeThatHangsTimesOut(t *testing.T) {
	hang := func(greeting string) podapi.Process {
		return func(_ []string, in io.Reader, out, _ io.Writer) int {
			fmt.Fprint(out, greeting)
			_, _ = io.Copy(io.Discard, in)
			return 0
		}
	}
	for name, sent := range map[string]string{"before the greeting": "", "after it": controlsocket.PipeGreeting} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.agent("node1", hang(sent))
			c := w.open("")
			pods, _, err := c.findPods(t.Context(), "")
			if err != nil {
				t.Fatal(err)
			}
			_, err = getJSON[report.Pod](t.Context(), c, pods[0], "/status", nil, 50*time.Millisecond)
			if fmt.Sprint(err) != "no answer within 50ms" {
				t.Error(err)
			}
		})
	}
}

func TestManyNodesAreAskedAFewAtATime(t *testing.T) {
	const nodes = 200
	w := newWorld(t)
	var now, asked atomic.Int32
	var full, rest sync.WaitGroup
	full.Add(maxParallelRequests)
	rest.Add(nodes - 1)
	answer, _ := json.Marshal(proxy)
	for i := range nodes {
		w.agent(fmt.Sprintf("node%04d", i), serving(func(string) string {
			defer now.Add(-1)
			if now.Add(1) > maxParallelRequests {
				t.Error("too many pods are asked at a time")
			}
			if asked.Add(1) <= maxParallelRequests { // the first ones answer only if they are all asked together
				full.Done()
				full.Wait()
			}
			if i == 0 { // a slow node delays no other
				rest.Wait()
				return "?"
			}
			rest.Done()
			return string(answer)
		}))
	}
	expectText(t, w.status().formatVerbose(), `minato v2, 200 pods, agents on 200 nodes

NODE POD VERSION JOBS LEADER SERVICES STATE
node0000 agent-node0000 (image v1) - - - no answer: read the answer: invalid character '?' looking for beginning of value
and 199 more, all ok; see --node or -o json`)
	err := w.open("").Flows(t.Context(), controlsocket.Query{Watch: true}, io.Discard, nil)
	if fmt.Sprint(err) != "--watch follows at most 64 nodes, and this cluster has 200; choose one with --node" {
		t.Error(err)
	}
}

func TestAMissingRightIsNamedOnceAndNotTriedForEachPod(t *testing.T) {
	w := newWorld(t)
	for i := range 500 {
		w.agent(fmt.Sprintf("n%03d", i), nil)
	}
	w.Add(podapi.Pod(WorkloadDNS, "kube-system", "dns", "n000"),
		reporting(report.Pod{Version: "v2", EnabledComponents: []string{"dns"}, Serving: true, Leader: true}, nil))
	w.Deny("pods/exec minato-system")
	const right = "this account lacks the permission `create pods/exec` in namespace minato-system"
	s := w.status()
	want := []string{"agent-n000, agent-n001, agent-n002, agent-n003, agent-n004 and 495 more: " + right}
	if !s.Healthy || !slices.Equal(s.NotChecked, want) || s.Pods[500].Report == nil {
		t.Errorf("healthy: %t; not checked: %q", s.Healthy, s.NotChecked)
	}
	if most := 2*maxParallelRequests + 2; w.Execs() > most { // each attempt has two protocols
		t.Errorf("%d requests for pods/exec, want at most %d", w.Execs(), most)
	}

	world, r := explain.World{Snapshot: model.EmptySnapshot()}, explain.Result{TrafficPolicy: "Cluster"}
	w.open("").Attach(t.Context(), &world).Annotate(&r)
	if world.Nodes != nil || len(r.NotChecked) != 1 || !strings.HasSuffix(r.NotChecked[0].Text, right) {
		t.Errorf("explain has not checked %q", r.NotChecked)
	}
}

func TestDoctorFindsWhatIsWrongWithTheNodes(t *testing.T) {
	w := newWorld(t)
	for _, name := range []string{"node1", "node2", "node3"} {
		w.objects.Set(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}})
	}
	w.agent("node1", reporting(proxy, map[string]string{"/diff": "null",
		"/inspect/machine": `{"tracked": 899, "maxTracked": 1000}`}))
	w.agent("node2", reporting(proxy, map[string]string{"/diff": `["x", "y"]`, "/inspect/machine": `{"tracked": 900,
		"maxTracked": 1000, "kubeProxy": ["iptables"], "notForwarded": ["net.ipv4.ip_forward"]}`}))
	found, err := w.open("").Doctor(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var got strings.Builder
	for _, f := range found {
		fmt.Fprintln(&got, f.Level, f.Check+":", f.Message)
		if (f.Level == checklist.OK) != (f.Fix == "") {
			t.Errorf("%+v: exactly the faults need advice", f)
		}
	}
	expectText(t, got.String(), `ok pods: no fault in 2 pods
warn version: the pods run v2, and this binary is `+version.Release+`
warn heartbeats: the agents send no heartbeats, so traffic leaves a failed node only when it becomes NotReady
warn nodes: node3: no agent, so Services work there only with another proxy
fail kernel: node2: the rules in the kernel differ from the expected ones
warn kube-proxy: node2: kube-proxy has rules too, which may translate connections first
fail forwarding: node2: net.ipv4.ip_forward is 0
warn conntrack: node2: the table is at least 90 % full; a full one drops new connections`)
}

func TestDoctorWarnsOfReplicasOnOneOfSeveralNodes(t *testing.T) {
	for name, c := range map[string]struct {
		agents, replicas string // their nodes
		warns            bool
	}{
		"together": {"a b", "a a", true}, "apart": {"a b", "a b", false},
		"one node": {"a", "a a", false}, "one replica": {"a b", "a", false},
	} {
		w := newWorld(t)
		for node := range strings.FieldsSeq(c.agents) {
			w.agent(node, reporting(proxy, nil))
		}
		for n, node := range strings.Fields(c.replicas) {
			w.Add(podapi.Pod(WorkloadDNS, "kube-system", fmt.Sprint("dns-", n), node), reporting(report.Pod{Serving: true}, nil))
		}
		found, err := w.open("").Doctor(t.Context())
		if err != nil || strings.Contains(fmt.Sprint(found), "kubectl delete pod -n kube-system dns-") != c.warns {
			t.Errorf("%s: got %v, %v", name, found, err)
		}
	}
}

func TestWithoutMinatoExplainStaysAsItIs(t *testing.T) {
	w := newWorld(t)
	if _, err := w.open("").Status(t.Context(), ""); !errors.Is(err, ErrNotInstalled) {
		t.Error(err)
	}
	world := explain.World{}
	if a := w.open("").Attach(t.Context(), &world); !reflect.DeepEqual(a, AgentNotes{}) ||
		!reflect.DeepEqual(world, explain.World{}) {
		t.Errorf("%+v, %+v", a, world)
	}
}

func TestPromisesOfJSON(t *testing.T) {
	today := promises.Set{}
	today.AddJSON("status on a cluster", reflect.TypeFor[Status]())
	today.AddJSON("an agent's machine", reflect.TypeFor[report.NodeNetwork]())
	today.AddJSON("an agent's kernel", reflect.TypeFor[explain.KernelState]())
	promises.Keep(t, "json-installed", today)
}

func TestStatusFailsIfItCannotFindOutWhoServesUnlessThatIsForbidden(t *testing.T) {
	for words, err := range map[string]error{
		"problem: cannot check whether the components are up: too slow": errors.New("too slow"),
		"not checked: whether the components are up": apierrors.NewForbidden(corev1.Resource("services"), "",
			errors.New("no")),
	} {
		w := newWorld(t)
		w.agent("node1", reporting(proxy, nil))
		c := w.open("")
		c.ReadOverview = func(context.Context, kubernetes.Interface) (report.Overview, error) {
			return report.Overview{}, err
		}
		s, failure := c.Status(t.Context(), "")
		if failure != nil || s.Healthy != apierrors.IsForbidden(err) || !strings.Contains(s.formatVerbose(), words) {
			t.Errorf("after %v, the cluster is healthy: %t, %v\n%s", err, s.Healthy, failure, s.formatVerbose())
		}
	}
}
