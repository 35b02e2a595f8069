package explain_test

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

func TestARequestIsFollowedAtTheAddressOfItsClass(t *testing.T) {
	data := common
	for _, i := range [][3]string{{"site", "nginx", "site"}, {"inside", "inner", "site"}, {"wiki", "inner", "wiki"}} {
		data = fmt.Appendf(data, `---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s}, spec: {ingressClassName: %s, rules: [{host: %s.example.com,
  http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`, i[0], i[1], i[2])
	}
	data = append(data, `---
{apiVersion: v1, kind: Service, metadata: {name: minato-ingress-inner, namespace: kube-system},
  spec: {type: LoadBalancer, clusterIP: 10.96.0.30, externalTrafficPolicy: Local, loadBalancerSourceRanges: [192.0.2.0/24],
    ports: [{name: http, port: 80, targetPort: 23800, nodePort: 30777}, {name: https, port: 443, targetPort: 23801}]},
  status: {loadBalancer: {ingress: [{ip: 172.30.0.222}]}}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{name: http, port: 23800}],
  metadata: {name: inner, namespace: kube-system, labels: {kubernetes.io/service-name: minato-ingress-inner}},
  endpoints: [{addresses: [172.30.0.11], nodeName: node1}, {addresses: [172.30.0.12], nodeName: node2}]}
`...)
	var objects filesource.Objects
	if err := objects.Parse("world.yaml", data); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) {
		b.Restrictions.IngressPolicy = model.IngressPolicy{TakeOverClass: "nginx,inner", TakeOverConfigMap: "none"}
	})
	objects.Populate(b)
	for question, want := range map[string][]string{
		"http://wiki.example.com/ --from 192.0.2.1": {"172.30.0.222:80", "(Ingress default/wiki)", "exit 0"},
		"http://site.example.com/ --from 192.0.2.1": {"(Ingress default/site)",
			"another class has its own rules for site.example.com, at Service kube-system/minato-ingress-inner"},
		"http://172.30.0.222/ --from 192.0.2.1":         {"error 404"},
		"http://172.30.0.11:23800/ --from 192.0.2.1":    {"port 23800 is for the clients of Service kube-system/minato-ingress-inner"},
		"http://172.30.0.11:30777/ --from 198.51.100.1": {"loadBalancerSourceRanges of Service kube-system/minato-ingress-inner"},
	} {
		w := world(t, data)
		w.Snapshot = b.Current()
		got := command(t, w, strings.Fields(question))
		for _, text := range want {
			if !strings.Contains(got, text) {
				t.Errorf("explain %s lacks %q:\n%s", question, text, got)
			}
		}
	}
}
