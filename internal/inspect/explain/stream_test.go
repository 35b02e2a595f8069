package explain_test

import (
	"strings"
	"testing"

	"minato/internal/model"
)

const streamObjects = `
apiVersion: v1
kind: Node
metadata: {name: node1}
status: {addresses: [{type: InternalIP, address: 172.30.0.11}], conditions: [{type: Ready, status: "True"}]}
---
apiVersion: v1
kind: Service
metadata: {name: minato-ingress, namespace: kube-system}
spec: {clusterIP: 10.96.0.30, ports: [{name: tcp-21, port: 21}, {name: tcp-22, port: 22}, {name: tcp-23, port: 23}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: front, namespace: kube-system, labels: {kubernetes.io/service-name: minato-ingress}}
addressType: IPv4
ports: [{name: tcp-21, port: 24021}, {name: tcp-22, port: 24022}, {name: tcp-23, port: 24023}]
endpoints: [{addresses: [172.30.0.11], nodeName: node1}]
---
{apiVersion: v1, kind: Service, metadata: {name: git}, spec: {clusterIP: 10.96.0.31, ports: [{port: 22}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: idle}, spec: {clusterIP: 10.96.0.32, ports: [{port: 22}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: git, labels: {kubernetes.io/service-name: git}}
addressType: IPv4
ports: [{port: 2222}]
endpoints: [{addresses: [10.244.1.9], nodeName: node1}]
`

func TestStreamsAreFollowedToTheirBackends(t *testing.T) {
	class := &model.ProxyConfig{Class: "nginx"}
	for n, name := range []string{"missing", "git", "idle"} {
		class.Streams = append(class.Streams, model.Stream{Protocol: model.TCP, Port: uint16(21 + n), ServicePort: 22,
			Service: model.ServiceName{Namespace: "default", Name: name}})
	}
	for port, want := range map[string][]string{
		"21": {"verdict   refused", "cause     the Ingress proxy has no backend", "there is no Service default/missing"},
		"22": {"delivered: the Ingress proxy forwards 22/tcp of class nginx -> default/git:22, to 10.244.1.9:2222"},
		"23": {"verdict   refused", "cause     the Ingress proxy has no backend", "minato explain svc/default/idle"},
	} {
		w := world(t, []byte(streamObjects))
		w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetTakenOverConfigs([]*model.ProxyConfig{class}) })
		got := command(t, w, []string{"10.96.0.30:" + port, "--from", "node/node1"})
		for _, part := range want {
			if !strings.Contains(got, part) {
				t.Errorf("port %s lacks %q:\n%s", port, part, got)
			}
		}
	}
}
