package dashboard_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/apply/status"
	"minato/internal/gather/mirror"
	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/installed"
	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
	"minato/test/kit/podapi"
)

// agent is an imitated agent whose nftables have this error. It tracks one connection.
func agent(failure string, heartbeats ...report.Heartbeat) podapi.Process {
	return reporting(report.Pod{EnabledComponents: []string{report.ComponentProxy}, Serving: true,
		SendsHeartbeats: len(heartbeats) > 0, Heartbeats: heartbeats,
		Components: []report.ComponentStatus{{Entry: status.Entry{Component: "nftables",
			AppliedRevision: 40, Error: failure}}}})
}

func reporting(r report.Pod) podapi.Process {
	body, _ := json.Marshal(r)
	return func(_ []string, in io.Reader, out, _ io.Writer) int {
		fmt.Fprint(out, controlsocket.PipeGreeting)
		for requests := bufio.NewReader(in); ; {
			request, err := http.ReadRequest(requests)
			if err != nil {
				return 0
			}
			body := body
			if request.URL.Path == "/flows" {
				connection, _ := json.Marshal(flow("192.0.2.1", "minato-system/minato-agent", 80))
				body = fmt.Appendf(connection, `{"event": %q}`, report.EventEndOfFlows)
			}
			fmt.Fprintf(out, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		}
	}
}

// clusterState returns the first state of a cluster with these objects. The kubeconfig leads to minato's pods.
func clusterState(t *testing.T, kubeconfig string, objects []runtime.Object) dashboard.State {
	t.Helper()
	minato, err := installed.Open(kubeconfig, "", "")
	if err != nil {
		t.Fatal(err)
	}
	defer minato.Close()
	minato.Timeout *= 20

	api := fake.NewSimpleClientset(objects...)
	config, err := dashboard.NewClusterConfig(t.Context(),
		dashboard.Cluster{Mirror: mirror.NewFromClients(t.Context(), api, api), Installed: minato, FallbackNamespace: "default"})
	if err != nil {
		t.Fatal(err)
	}
	return ask[dashboard.State](t, dashboard.Handler(config), "/state")
}

func TestANodeWithoutHeartbeatsIsAProblemAndIsNotAskedAgain(t *testing.T) {
	dead := report.Heartbeat{Node: "node2", State: report.HeartbeatDead}
	for name, process := range map[string]podapi.Process{
		"heartbeats between all agents": agent("", dead),
		"observers": reporting(report.Pod{EnabledComponents: []string{report.ComponentProxy}, Serving: true,
			UsesObservers: true, Heartbeats: []report.Heartbeat{dead}}),
	} {
		t.Run(name, func(t *testing.T) { expectNode2Down(t, process) })
	}
}

func expectNode2Down(t *testing.T, process podapi.Process) {
	pods := podapi.New(t, http.NotFoundHandler())
	objects := []runtime.Object{&corev1.Service{Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone},
		ObjectMeta: metav1.ObjectMeta{Namespace: "minato-system", Name: "minato-agent"}}}
	ready := corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}
	for _, node := range []string{"node1", "node2"} {
		pods.Add(podapi.Pod(installed.WorkloadAgent, "minato-system", "agent-"+node, node), process)
		objects = append(objects, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: node}, Status: ready})
	}

	state := clusterState(t, pods.Kubeconfig, objects) // it reads the status before the flows
	if len(state.Problems) == 0 || state.Problems[0].Subject != "Node node2" {
		t.Errorf("problems: %+v", state.Problems)
	}
	if reason := state.Map.IncompleteReason; !strings.Contains(reason, "node2: its node is down") {
		t.Errorf("flows: %q", reason)
	}
}

func TestTheAgentsAreAskedWhereMinatoIsInstalled(t *testing.T) {
	const waiting = "node3 agent: pod minato-system/agent-3: not running: ImagePullBackOff"
	for _, c := range []struct {
		name              string
		installed, denied bool
		want              []string
	}{
		{"installed", true, false, []string{"node1 agent: nftables: ", "node2 agent: nftables: no room", waiting}},
		{"without the right to exec", true, true, []string{waiting}},
		{"not installed", false, false, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			pods := podapi.New(t, http.NotFoundHandler())
			var objects []runtime.Object
			for i, failure := range []string{"", "no room", ""} {
				p := podapi.Pod(installed.WorkloadAgent, "minato-system", fmt.Sprint("agent-", i+1), fmt.Sprint("node", i+1))
				if i == 2 {
					p.Status.ContainerStatuses[0].State =
						corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}
				}
				pods.Add(p, agent(failure))
				objects = append(objects, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: p.Spec.NodeName}})
			}
			if c.installed {
				ports := []corev1.ServicePort{{Port: 80, Protocol: corev1.ProtocolTCP}}
				objects = append(objects, &corev1.Service{Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, Ports: ports},
					ObjectMeta: metav1.ObjectMeta{Namespace: "minato-system", Name: "minato-agent"}})
			}
			if c.denied {
				pods.Deny("pods/exec minato-system")
			}
			state := clusterState(t, pods.Kubeconfig, objects)
			var got []string
			for _, n := range state.Nodes {
				for _, c := range n.Components {
					got = append(got, fmt.Sprintf("%s %s: %s", n.Name, c.Name, c.Error))
				}
			}
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Error(diff)
			}
			// The agent of node3 does not run, so its connections are always missing.
			if m, seen := state.Map, c.installed && !c.denied; (m.EdgeSource == dashboard.MapFromFlows) != seen ||
				seen && (len(m.Edges) != 1 || m.Edges[0].Connections != 2) ||
				strings.Contains(m.IncompleteReason, "node3") != c.installed {
				t.Errorf("the map: %+v", m)
			}
			named := slices.ContainsFunc(state.NotChecked, func(s string) bool { return strings.Contains(s, "pods/exec") })
			if named != c.denied || !c.installed && pods.Execs() > 0 {
				t.Errorf("%d execs; not checked: %q", pods.Execs(), state.NotChecked)
			}
		})
	}
}
