package gateway_test

import (
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
	graph "minato/internal/source/gateway"
	"minato/internal/source/nginx"
)

func TestAProtectedRouteThatPanicsFailsClosedAndRecovers(t *testing.T) {
	g := graph.NewGraph()
	for _, document := range []string{class, gateway("edge", http), protectedRoute("HTTPRoute", "r", extension("p"))} {
		u := new(unstructured.Unstructured)
		if err := yaml.Unmarshal([]byte(document), &u.Object); err != nil {
			t.Fatal(err)
		}
		object, err := source.ConvertGatewayObject(u)
		if err != nil {
			t.Fatal(err)
		}
		g.Set(object.Ref, object)
	}

	cluster := graph.Cluster{
		Service:    func(model.ServiceName) *model.Service { return nil },
		Protection: func(model.ObjectName) nginx.Protection { panic("injected") },
	}
	s := model.EmptySnapshot().Edit(func(e *model.Editor) { g.Commit(cluster, e.GatewayAPI()) })
	route, failures := routeIn(s, "HTTPRoute"), slices.Collect(g.Failures())
	if route == nil || len(failures) != 1 || !failures[0].Closed {
		t.Fatalf("the route is %v, and the failures are %v", route, failures)
	}
	if route.Rules[0].Problem == "" || len(route.Rules[0].Matches) != 1 || len(route.Parents[0].Attachments) != 1 {
		t.Errorf("the route does not fail its requests: %+v", route)
	}

	cluster.Protection = func(model.ObjectName) nginx.Protection { return nginx.Protection{MaxBody: 1} }
	g.Invalidate(model.ObjectRef{Kind: graph.KindConfigMap, ObjectName: model.ObjectName{Namespace: "default", Name: "p"}})
	s = s.Edit(func(e *model.Editor) { g.Commit(cluster, e.GatewayAPI()) })
	if rule := routeIn(s, "HTTPRoute").Rules[0]; rule.Problem != "" || rule.Policy.MaxBody != 1 {
		t.Errorf("the rule has not recovered: %+v", rule)
	}
}
