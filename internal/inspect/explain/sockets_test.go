package explain_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
)

// oneSocket are nodes whose pods all have the same socket.
type oneSocket struct {
	emptyNodes
	addr string
}

func (oneSocket) CanReadSockets() (ofNodes, ofPods bool) { return true, true }

func (n oneSocket) Sockets(*model.Pod) ([]model.Socket, error) {
	return []model.Socket{{Addr: netip.MustParseAddrPort(n.addr), Protocol: model.TCP}}, nil
}

func TestTheCauseAndTheCureFitThePodsAndServicesNearby(t *testing.T) {
	w := world(t, append(common, `
---
{apiVersion: v1, kind: Pod, metadata: {name: manager}, status: {podIP: 172.30.0.11, phase: Running},
  spec: {nodeName: node1, hostNetwork: true, containers: [{name: c}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: scaler}, status: {podIP: 10.244.1.80, phase: Running},
  spec: {nodeName: node1, containers: [{name: c, ports: [{containerPort: 8080}]}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: six}, spec: {podCIDRs: ["fd00:6::/64"]},
  status: {addresses: [{type: InternalIP, address: "fd00:30::6"}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: six}, status: {podIP: "fd00:6::80", phase: Running},
  spec: {nodeName: six, containers: [{name: c}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: flow-chart-front}, spec: {clusterIP: 10.96.8.1, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: flow-chart-front-all}, spec: {clusterIP: None}}
---
{apiVersion: v1, kind: Service, metadata: {name: late},
  spec: {clusterIP: 10.96.8.2, selector: {app: late}, ports: [{port: 80, targetPort: 3000}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: late-1, labels: {app: late}},
  spec: {nodeName: node1, hostname: tardy, containers: [{name: c, readinessProbe: {httpGet: {port: 8080}}}]},
  status: {podIP: 10.244.1.81, phase: Running, containerStatuses: [{name: c, state: {running: {}}}]}}
`...))
	for _, c := range []struct{ to, socket, want string }{
		{"172.30.0.11:9252", "127.0.0.1:9252", "listens only at 127.0.0.1:9252 | let the program listen at all addresses"},
		{"10.244.1.80:8080", "0.0.0.0:6443", "| the pod declares port 8080, so turn that on"},
		{"[fd00:6::80]:80", "0.0.0.0:80", "listens only at 0.0.0.0:80 | let the program listen at all IPv6 addresses"},
		{"flow-front:80", "0.0.0.0:80", "| did you mean Service default/flow-chart-front?"},
		{"late:80", "0.0.0.0:3000", "port 8080/tcp, only at 3000/tcp | change the port of the probe to 3000"},
		{"late:80", "127.0.0.1:8080", "listens only at 127.0.0.1:8080 | let the program listen at all addresses"},
		{"late:80", "0.0.0.0:8080", "(GET / at port 8080) | give the probe a path, a scheme and a port"},
		{"tardy:80", "0.0.0.0:80", "tardy is the hostname of pod late-1"},
	} {
		w.Nodes = oneSocket{emptyNodes{asked: new(int)}, c.socket}
		r, err := trace.Explain(w, explain.Query{To: c.to})
		if got := r.Cause + " | " + r.Fix; err != nil || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q and %v, want %q", c.to, got, err, c.want)
		}
	}
}

// onePodListens are nodes on which only the pod a listens.
type onePodListens struct{ oneSocket }

func (n onePodListens) Sockets(p *model.Pod) ([]model.Socket, error) {
	if p.Name != "a" {
		return nil, nil
	}
	return n.oneSocket.Sockets(p)
}

func TestTheSelectorIsBlamedOnlyForPodsOfAnotherWorkload(t *testing.T) {
	const objects = `
---
{apiVersion: v1, kind: Service, metadata: {name: pair},
  spec: {clusterIP: 10.96.8.3, selector: {app: pair}, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
  metadata: {name: pair, labels: {kubernetes.io/service-name: pair}}, endpoints: [
  {addresses: [10.244.1.82], nodeName: node1, targetRef: {kind: Pod, namespace: default, name: a}},
  {addresses: [10.244.1.83], nodeName: node1, targetRef: {kind: Pod, namespace: default, name: b}}]}`
	const pod = `
---
{apiVersion: v1, kind: Pod, spec: {nodeName: node1}, status: {podIP: %s, phase: Running},
  metadata: {name: %s, labels: {app: pair, release: %s},
    ownerReferences: [{kind: StatefulSet, name: %[3]s, controller: true}]}}`
	listens := oneSocket{emptyNodes{asked: new(int)}, "0.0.0.0:80"}
	for _, c := range []struct {
		second string
		nodes  explain.NodeSource
		want   string
	}{
		{"one", onePodListens{listens}, "read the log of pod b, and add a readinessProbe"},
		{"two", onePodListens{listens}, "also matches StatefulSet two"},
		{"two", listens, "add release to the selector"},
	} {
		w := world(t, fmt.Appendf(nil, "%s%s%s%s", common, objects, fmt.Sprintf(pod, "10.244.1.82", "a", "one"),
			fmt.Sprintf(pod, "10.244.1.83", "b", c.second)))
		w.Nodes = c.nodes
		if r, err := trace.Explain(w, explain.Query{To: "pair:80"}); err != nil || !strings.Contains(r.Fix, c.want) {
			t.Errorf("got %q and %v, want %q", r.Fix, err, c.want)
		}
	}
}
