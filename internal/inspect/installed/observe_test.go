package installed

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/sys/controlsocket"
	"minato/test/kit/podapi"
)

var dnsAgent = report.Pod{Version: "v2", EnabledComponents: []string{"proxy", "dns"}, Serving: true}

// observing is a pod that has seen r. Its list of flows is empty.
func observing(status report.Pod, r observed.Report) podapi.Process {
	text, _ := json.Marshal(r)
	return reporting(status, map[string]string{
		controlsocket.ObservedPath: string(text),
		"/flows":                   `{"event":"end of list"}`,
	})
}

// silent is a pod on a dead node.
func silent(_ []string, in io.Reader, _, _ io.Writer) int {
	io.Copy(io.Discard, in)
	return 0
}

// daemon adds an agent that belongs to a revision of the DaemonSet.
func (w world) daemon(revision, node string, run podapi.Process) {
	pod := podapi.Pod(WorkloadAgent, "minato-system", "agent-"+node, node)
	pod.Labels[appsv1.ControllerRevisionHashLabelKey] = revision
	w.Add(pod, run)
}

func (w world) expectObserved(c *Cluster, wantReporters, wantUnwatched string) {
	w.t.Helper()
	result, err := c.Observe(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}

	var reporters []string
	for _, r := range result.Reports {
		reporters = append(reporters, r.Reporter+"@"+r.Node)
	}
	slices.Sort(reporters)
	expectText(w.t, strings.Join(reporters, " "), wantReporters)
	expectText(w.t, strings.Join(result.Unwatched, "\n"), wantUnwatched)
}

func TestObserveAsksEveryPodThatServesDNSOrHTTP(t *testing.T) {
	w := newWorld(t)
	if _, err := w.open("").Observe(t.Context()); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("without pods: %v", err)
	}

	w.daemon("new", "node1", observing(dnsAgent, observed.Report{ServesDNS: true}))
	w.daemon("new", "node2", crashing)
	w.daemon("new", "node3", observing(dnsAgent, observed.Report{})) // waits to take over
	w.daemon("old", "node4", guarded)
	w.daemon("older", "node5", guarded)
	w.daemon("old-proxy", "node6", reporting(proxy, nil))
	w.Add(podapi.Pod(WorkloadDNS, "kube-system", "dns", "node1"), observing(report.Pod{}, observed.Report{ServesDNS: true}))
	w.Add(podapi.Pod(WorkloadIngress, "minato-system", "ingress", "node2"),
		observing(report.Pod{}, observed.Report{ServesHTTP: true}))
	w.Add(podapi.Pod(WorkloadController, "minato-system", "controller", "node1"), crashing)

	w.expectObserved(w.open(""), "kube-system/dns@node1 minato-system/agent-node1@node1 minato-system/ingress@node2",
		"pod minato-system/agent-node2: no socket\n"+
			"pod minato-system/agent-node4, pod minato-system/agent-node5: "+guardedReason)
}

func TestObserveOnlySamplesAgentsThatServeNeither(t *testing.T) {
	w := newWorld(t)
	w.daemon("a", "dead", silent)
	for i := range 200 {
		w.daemon("a", fmt.Sprint("node", i), reporting(proxy, nil))
	}

	c := w.open("")
	c.ObserveTimeout = 24 * time.Hour // the test hangs if Observe waits for the dead node
	w.expectObserved(c, "", "")
	if n := w.Execs(); n > 6 { // each connection tries WebSockets first
		t.Errorf("%d requests for pods/exec", n)
	}
}

func TestObserveIsNotMisledByAnAgentWithoutAnAddress(t *testing.T) {
	w := newWorld(t)
	w.daemon("a", "node1", observing(proxy, observed.Report{}))
	w.daemon("a", "node2", observing(dnsAgent, observed.Report{ServesDNS: true}))
	w.expectObserved(w.open(""), "minato-system/agent-node2@node2", "")
}

func TestObserveGivesUpOnADeadNode(t *testing.T) {
	w := newWorld(t)
	w.Add(podapi.Pod(WorkloadDNS, "kube-system", "dns", "node1"), silent)
	c := w.open("")
	c.ObserveTimeout = time.Millisecond
	w.expectObserved(c, "", "pod kube-system/dns: no answer within 1ms")
}

func TestReportsNeedThePermissionsOfFlows(t *testing.T) {
	w := newWorld(t)
	w.agent("node1", observing(dnsAgent, observed.Report{ServesDNS: true}))
	w.Deny("pods/exec minato-system")

	const reason = "this account lacks the permission `create pods/exec` in namespace minato-system"
	w.expectObserved(w.open(""), "", "pod minato-system/agent-node1: "+reason)
	err := w.open("").Flows(t.Context(), controlsocket.Query{Output: controlsocket.OutputJSON}, io.Discard, nil)
	if !strings.Contains(fmt.Sprint(err), reason) {
		t.Errorf("flows: %v", err)
	}
}

// addTypo adds a DNS pod on node1, which has seen a client on node2 ask for shop/wbe.
func (w world) addTypo() {
	const ip = "10.0.2.1"
	w.Add(&corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "cart"},
		Spec:       corev1.PodSpec{NodeName: "node2"},
		Status:     corev1.PodStatus{Phase: corev1.PodRunning, PodIP: ip, PodIPs: []corev1.PodIP{{IP: ip}}},
	}, nil)

	name := observed.FailedName{
		Client:  netip.MustParseAddr(ip),
		Service: model.ServiceName{Namespace: "shop", Name: "wbe"},
		Similar: model.ServiceName{Namespace: "shop", Name: "web"},
		Tally:   observed.Tally{Count: 2},
	}
	w.Add(podapi.Pod(WorkloadDNS, "kube-system", "dns", "node1"),
		observing(report.Pod{}, observed.Report{ServesDNS: true, FailedNames: []observed.FailedName{name}}))
}

func TestTheSummaryJoinsConnectionsAndNames(t *testing.T) {
	w := newWorld(t)
	w.addTypo()
	w.agent("node1", observing(proxy, observed.Report{}))
	w.agent("node2", reporting(dnsAgent, map[string]string{
		controlsocket.ObservedPath: "damaged",
		"/flows": `{"protocol":"tcp","client":"10.0.2.1:1","service":"shop/api","frontend":"10.96.0.1:80"}` +
			`{"event":"end of list"}`,
	}))

	const (
		name       = "shop/cart shop/wbe unknown name 2 lookups there is no Service shop/wbe; did you mean shop/web?"
		connection = "shop/cart shop/api:80 ok 1"
		unwatched  = "not watched: pod minato-system/agent-node2: read the answer"
	)
	for _, c := range []struct {
		query controlsocket.Query
		want  []string
	}{
		{controlsocket.Query{}, []string{name, connection, unwatched}},
		{controlsocket.Query{Node: "node1"}, []string{name}},
		{controlsocket.Query{Node: "node2"}, []string{connection, unwatched}},
		{controlsocket.Query{Selector: "svc/web", Namespace: "shop"}, []string{name, connection, unwatched}},
		{controlsocket.Query{Selector: "shop/api"}, []string{connection, unwatched}},
	} {
		c.query.Output, c.query.TerminalWidth = controlsocket.OutputText, 200
		var out strings.Builder
		if err := w.open("").Flows(t.Context(), c.query, &out, nil); err != nil {
			t.Fatal(err)
		}
		for _, line := range []string{name, connection, unwatched} {
			if want := slices.Contains(c.want, line); strings.Contains(squeezed(out.String()), line) != want {
				t.Errorf("%+v: want %q: %t\n%s", c.query, line, want, &out)
			}
		}
	}
}

func TestDNSPodsReportNamesWithoutAnyAgent(t *testing.T) {
	w := newWorld(t)
	w.addTypo()

	var out strings.Builder
	err := w.open("").Flows(t.Context(), controlsocket.Query{Output: controlsocket.OutputJSON, L7: true}, &out, nil)
	if !errors.Is(err, errNoAgent) || !strings.Contains(out.String(), `"service":"shop/wbe"`) {
		t.Errorf("got %v and:\n%s", err, &out)
	}
}
