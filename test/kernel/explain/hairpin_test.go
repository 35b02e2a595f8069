//go:build linux

package explain_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
)

// As in kube-proxy's nftables mode, a node masquerades a pod's connection to itself if any Service has the pod as an
// endpoint on that node.
func TestAPodIsItsOwnEndpoint(t *testing.T) {
	w := newWorld(t)
	pod := w.pods[0] // on node1
	const clusterIP, nodePort, otherNodePort = "10.96.0.20:80", "172.30.0.11:30020", "172.30.0.12:30020"
	for _, c := range []struct {
		name      string
		nodeNames []string // of the pod in each Service; the connection goes to the first one
		policy    string   // externalTrafficPolicy
		to        string
		want      explain.Verdict
	}{
		{"right nodeName", []string{"node1"}, "Cluster", clusterIP, explain.Delivered},
		{"no nodeName", []string{""}, "Cluster", clusterIP, explain.Delivered},
		{"wrong nodeName", []string{"node2"}, "Cluster", clusterIP, explain.Dropped},
		{"unknown nodeName", []string{"gone"}, "Cluster", clusterIP, explain.Dropped},
		{"right in another Service", []string{"node2", "node1"}, "Cluster", clusterIP, explain.Delivered},
		{"wrong in another Service too", []string{"node2", "node3"}, "Cluster", clusterIP, explain.Dropped},
		{"NodePort that masquerades all", []string{"node2"}, "Cluster", nodePort, explain.Delivered},
		{"NodePort with policy Local", []string{"node2"}, "Local", nodePort, explain.Dropped},
		{"NodePort of the named node", []string{"node2"}, "Local", otherNodePort, explain.Delivered},
	} {
		yaml := nodeObjects()
		for i, nodeName := range c.nodeNames {
			yaml += fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: s%[1]d}, spec: {type: NodePort, clusterIP: 10.96.0.%[1]d,
 externalTrafficPolicy: %[2]s, ports: [{port: 80, nodePort: 300%[1]d}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: %[3]d}],
 metadata: {name: s%[1]d-1, labels: {kubernetes.io/service-name: s%[1]d}},
 endpoints: [{addresses: [%[4]s], nodeName: %[5]q}]}
`, 20+i, c.policy, backendPort, pod.addr, nodeName)
		}
		s, conn := w.take(yaml, nil), connection{pod, "tcp", netip.MustParseAddrPort(c.to)}
		t.Run(c.name, func(t *testing.T) {
			r, err := w.explain(s, conn)
			if err != nil || r.Verdict != c.want {
				t.Fatalf("%s, want %s; error %v", r.Verdict, c.want, err)
			}
			advised := slices.ContainsFunc(r.Advice, func(a string) bool { return strings.Contains(a, "nodeName: node1") })
			if advised != (c.want == explain.Dropped) {
				t.Errorf("advice %q", r.Advice)
			}
			if err := compare(w, s, conn, new(counts)); err != nil {
				t.Error(err)
			}
		})
	}
}
