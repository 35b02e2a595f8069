package source_test

import (
	"encoding/json"
	"io"
	"net/url"
	"strings"
	"sync"
	"testing"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source/dryrun"
	"minato/test/kit/filesource"
)

// noPanic fails if a guard has caught a panic.
func noPanic(t *testing.T, s *model.Snapshot) {
	t.Helper()
	if len(s.Quarantined) > 0 {
		t.Fatal(s.Quarantined)
	}
}

// planAll makes all plans of the snapshots in turn, without a guard. It also looks up requests and checks passwords.
func planAll(t *testing.T, snapshots ...*model.Snapshot) {
	t.Helper()
	names, err := dns.NewTable(dns.Zone{Domain: "cluster.local"})
	if err != nil {
		t.Fatal(err)
	}
	plan, spare := dryrun.NewPlanner(dryrun.Config{PlanDNS: names.DryRun}), &model.Node{Name: "node1"}
	for _, s := range snapshots {
		noPanic(t, s)
		if s = s.ForNode(spare); s.NodeByName("node1") != nil {
			s = s.ForNode(s.NodeByName("node1"))
		}
		plan = plan(s)
		if err := names.Publish(t.Context(), s, nil); err != nil {
			t.Fatal(err)
		}
		routes := route.New(s)
		if err := routes.WriteText(io.Discard); err != nil {
			t.Fatal(err)
		}
		for _, host := range []string{"shop.test", "www.shop.test", "other.test"} {
			for _, path := range []string{"/", "/admin", "/admin/a%2Fb"} {
				_ = routes.Explain(host, path, true).String()
				for g := range routes.Gateways() {
					for _, l := range g.Listeners {
						routes.ExplainGateway(g, l, &url.URL{Scheme: "http", Host: host, Path: path}, false)
					}
				}
			}
		}
		for i := range s.Ingresses() {
			if a := i.Policy().Access; a != nil && a.Basic != nil {
				admits(a.Basic.Passwords, "bob", "secret")
			}
		}
	}
}

// fields is an API object, or a part of one.
type fields = map[string]any

func apiFields(version, kind, namespace, name string, annotations map[string]string, rest fields) fields {
	rest["apiVersion"], rest["kind"] = version, kind
	rest["metadata"] = fields{"namespace": namespace, "name": name, "annotations": annotations,
		"labels": fields{"a": "web"}}
	return rest
}

// fuzzBase is the cluster to which the fuzzers add their objects.
const fuzzBase = `
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
---
{apiVersion: v1, kind: Node, metadata: {name: node1}, spec: {podCIDRs: [10.244.1.0/24, "fd00:244::/64"]},
 status: {addresses: [{type: InternalIP, address: 192.0.2.11}], conditions: [{type: Ready, status: "True"}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: LoadBalancer, ports: [{port: 80}],
 clusterIP: 10.96.0.1, clusterIPs: [10.96.0.1, "fd00:96::1"]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 8080}],
 metadata: {name: web, labels: {kubernetes.io/service-name: web}}, endpoints: [{addresses: [10.244.1.5]}]}
`

// parsedBase saves half of the time of a fuzzer.
var parsedBase = sync.OnceValues(func() (all filesource.Objects, err error) {
	err = all.Parse("base", []byte(fuzzBase))
	return all, err
})

// loadFields reads fuzzBase with the objects.
func loadFields(t *testing.T, objects ...fields) *filesource.Objects {
	t.Helper()
	all, err := parsedBase()
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range objects {
		b, err := json.Marshal(o)
		if err == nil {
			err = all.Parse("object", []byte(strings.Map(yamlRune, string(b))))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return &all
}

// yamlRune drops the characters that JSON leaves unescaped and YAML refuses.
func yamlRune(r rune) rune {
	if r >= 0x7f && r <= 0x9f || r == 0xfffe || r == 0xffff {
		return -1
	}
	return r
}

func secretFields(name, kind string, data map[string][]byte) fields {
	return apiFields("v1", "Secret", "default", name, nil, fields{"type": kind, "data": data})
}

func configMapFields(namespace, name string, data map[string]string) fields {
	return apiFields("v1", "ConfigMap", namespace, name, nil, fields{"data": data})
}
