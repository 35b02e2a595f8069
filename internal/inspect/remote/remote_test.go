package remote

import (
	"bytes"
	"cmp"
	_ "embed"
	"net/netip"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/kubernetes/scheme"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/query"
	"minato/internal/source/kube"
	"minato/internal/text/layout"
)

//go:embed testdata/cluster.yaml
var objects string

func cluster(t *testing.T) *fake.Clientset {
	t.Helper()
	var all []runtime.Object
	for _, text := range strings.Split(objects, "\n---\n") {
		o, _, err := scheme.Codecs.UniversalDeserializer().Decode([]byte(text), nil, nil)
		if err != nil {
			t.Fatalf("%v in\n%s", err, text)
		}
		all = append(all, o)
	}
	return fake.NewClientset(all...)
}

// answer explains with a resolver that knows only shop.example.com.
func answer(t *testing.T, client kube.API, q explain.Query) (explain.Result, error) {
	c, err := Read(t.Context(), client, cmp.Or(q.Namespace, "default"), query.CandidateNamespaces(q)...)
	if err != nil {
		return explain.Result{}, err
	}
	c.World.ResolveUpstream = func(name string) ([]netip.Addr, error) {
		return map[string][]netip.Addr{"shop.example.com": {netip.MustParseAddr("192.0.2.1")}}[name], nil
	}
	return c.Explain(q)
}

func TestExplainsAClusterWithoutMinato(t *testing.T) {
	for _, c := range []struct {
		name string
		q    explain.Query
		want []string // lines of the answer, without their labels
	}{
		{"a Service by name, in the cluster's own domain", explain.Query{To: "web:80", From: "pod/shop/cart"}, []string{
			"delivered: to 10.0.7.1:8080",
			"web is web.shop.svc.example.internal: 172.20.0.5",
			"source IP unchanged: the backend sees 10.0.7.7",
			"the cluster's own proxy decides, not minato: kube-proxy follows the same rules, other proxies may not",
		}},
		{"a load balancer, where a node has no agent", explain.Query{To: "192.0.2.200:80", From: "198.51.100.7"}, []string{
			"minato does not announce 192.0.2.200 on ip-10-0-0-1: no ready minato-agent runs on the node"}},
		{"a ClusterIP that no Service has", explain.Query{To: "172.20.0.99:80"}, []string{
			"dropped on the way to 172.20.0.99:80", "no Service has the address 172.20.0.99"}},
		{"the URL of another controller's Ingress", explain.Query{To: "http://shop.example.com/cart", From: "198.51.100.7"},
			[]string{
				"100.0%  10.0.7.1:8080 pod shop/web-1 on ip-10-0-0-1",
				"the cluster's own Ingress controller answers; minato has read only the annotations of ingress-nginx",
			}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r, err := answer(t, cluster(t), c.q)
			if err != nil {
				t.Fatal(err)
			}
			var text bytes.Buffer
			if err := printer.WriteResult(&text, r, layout.Layout{Verbose: true}); err != nil {
				t.Fatal(err)
			}
			for _, want := range c.want {
				if !strings.Contains(text.String(), want) {
					t.Errorf("no line %q in\n%s", want, &text)
				}
			}
		})
	}
}

func TestNamesEveryMissingRight(t *testing.T) {
	client := cluster(t)
	client.PrependReactor("list", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		r := a.GetResource().Resource
		return slices.Contains([]string{"nodes", "pods"}, r), nil,
			apierrors.NewForbidden(schema.GroupResource{Resource: r}, "", nil)
	})
	if r, err := answer(t, client, explain.Query{To: "10.9.9.9:80"}); err != nil ||
		!slices.ContainsFunc(r.NotChecked.Texts(),
			func(text string) bool { return strings.Contains(text, "pods in") && strings.Contains(text, "nodes in") }) {
		t.Errorf("got %q, %v; want pods and nodes named", r.NotChecked, err)
	}
}
