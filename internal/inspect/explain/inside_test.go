package explain_test

import (
	"net/netip"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/trace"
)

const insideAndOutside = `---
{apiVersion: v1, kind: Pod, metadata: {name: app, labels: {app: app}}, spec: {nodeName: node1},
  status: {phase: Running, podIP: 10.244.1.77}}
---
{apiVersion: v1, kind: Pod, metadata: {name: host}, spec: {nodeName: node1, hostNetwork: true},
  status: {phase: Running, podIP: 172.30.0.11}}
---
{apiVersion: v1, kind: Service, metadata: {name: app}, spec: {clusterIP: 10.96.7.1, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
  metadata: {name: app, labels: {kubernetes.io/service-name: app}},
  endpoints: [{addresses: [10.244.1.77], targetRef: {kind: Pod, namespace: default, name: app}}]}
---
{apiVersion: v1, kind: Service, metadata: {name: far}, spec: {clusterIP: 10.96.7.2, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
  metadata: {name: far, labels: {kubernetes.io/service-name: far}},
  endpoints: [{addresses: [203.0.113.10], targetRef: {kind: Pod, namespace: default, name: app}}]}
---
{apiVersion: v1, kind: Service, metadata: {name: hosts}, spec: {clusterIP: None, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
  metadata: {name: hosts, labels: {kubernetes.io/service-name: hosts}},
  endpoints: [{addresses: [172.30.0.11], targetRef: {kind: Pod, namespace: default, name: host}}]}
---
{apiVersion: v1, kind: Service, metadata: {name: node}, spec: {clusterIP: 10.96.7.3, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 9000}],
  metadata: {name: node, labels: {kubernetes.io/service-name: node}},
  endpoints: [{addresses: [172.30.0.11], targetRef: {kind: Pod, namespace: default, name: host}}]}
---
{apiVersion: v1, kind: Service, metadata: {name: away}, spec: {type: ExternalName, externalName: www.example.com}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: site}, spec: {ingressClassName: minato,
  rules: [{host: site.test, http: {paths: [
    {path: /app, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}},
    {path: /far, pathType: Prefix, backend: {service: {name: far, port: {number: 80}}}},
    {path: /away, pathType: Prefix, backend: {service: {name: away, port: {number: 80}}}}]}}]}}`

func TestOnlyPodsAndProxiesAreInside(t *testing.T) {
	w := world(t, append(common, insideAndOutside...))
	for to, want := range map[string]bool{
		"http://app/": true, "10.244.1.77:81": true, "http://site.test/app": true, "172.30.0.11:443": true,
		"http://far/": false, "http://away/": false, "http://site.test/far": false, "http://site.test/away": false,
		"http://hosts:9000/": false, "172.30.0.11:9000": false, "http://localhost/": false, "169.254.7.7:80": false,
		"[fe80::7]:80": false, "0.0.0.0:80": false, "http://www.example.com/": false, "10.244.1.250:80": false,
		"http://node/": false,
	} {
		r, err := trace.Explain(w, explain.Query{To: to, From: "pod/default/client"})
		if err != nil || r.Target.IsInCluster() != want {
			t.Errorf("%s is inside: %t (%s), %v", to, !want, r.Headline(), err)
		}
	}
	w.ResolveUpstream = func(name string) ([]netip.Addr, error) {
		t.Errorf("%s is looked up", name)
		return nil, nil
	}
	r, err := trace.Explain(w, explain.Query{To: "http://app/", From: "pod/default/client"})
	for host, want := range map[string]bool{"app.default": true, "site.test": true, "10.96.7.1": true, "away": false,
		"www.example.com": false, "nothing": false} {
		if err != nil || r.Target.IsKnownHost(host) != want {
			t.Errorf("%s is known: %t, %v", host, !want, err)
		}
	}
}
