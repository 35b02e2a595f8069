package source_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
	"minato/internal/source/ingress"
	"minato/test/kit/filesource"
)

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

func drawIngressName(r *rand.Rand) model.IngressName {
	return model.IngressName{Namespace: oneOf(r, "a", "b"), Name: oneOf(r, "x", "y", "z")}
}

// drawIngress returns an Ingress with so few names and hosts that namespaces and classes meet.
func drawIngress(r *rand.Rand) *model.Ingress {
	name := drawIngressName(r)
	annotation := oneOf(r, [2]string{}, [2]string{"backend-protocol", "HTTPS"}, [2]string{"auth-type", "basic"},
		[2]string{"canary", "true"}, [2]string{"default-backend", "errors"}, [2]string{"proxy-read-timeout", "5"})
	path := networkingv1.HTTPIngressPath{Path: oneOf(r, "/", "/admin"), Backend: networkingv1.IngressBackend{
		Service: &networkingv1.IngressServiceBackend{Name: oneOf(r, "web", "api")}}}
	return ingress.Convert(&networkingv1.Ingress{
		ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name,
			Annotations: keys{nginx + annotation[0]: annotation[1]}},
		Spec: networkingv1.IngressSpec{IngressClassName: new(oneOf(r, "minato", "nginx")),
			TLS: []networkingv1.IngressTLS{{SecretName: oneOf(r, "", "tls")}},
			Rules: []networkingv1.IngressRule{{Host: oneOf(r, "one.test", "two.test", "*.test"),
				IngressRuleValue: networkingv1.IngressRuleValue{
					HTTP: &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{path}}}}}}})
}

// The class nginx has its own address here. The proxy may lag, or be between two phases.
func TestTwoPlansShareOnlyTheSameIngresses(t *testing.T) {
	b, r := complete(), rand.New(rand.NewPCG(1, 2))
	b.Update(func(b *source.Batch) {
		b.Restrictions.TakeOverClass, b.Restrictions.TakeOverConfigMap = "minato,nginx", "none"
		b.IngressClasses.Replace([]*source.IngressClassObject{{Name: "minato", Served: true}})
		b.Secrets.Replace(nil)
		b.Ingresses.Replace(nil)
	})
	proxy, writer := route.New(b.Current()), route.New(b.Current())
	text := func(p *route.Plan) string {
		var all strings.Builder
		if err := p.WriteText(&all); err != nil {
			t.Fatal(err)
		}
		return all.String()
	}
	hosts := map[string]int{}
	for range 300 {
		b.Update(func(b *source.Batch) { b.Ingresses.Delete(drawIngressName(r)); b.Ingresses.Set(drawIngress(r)) })
		phase := oneOf(r, "lags", "withdraw", "publish")
		switch planned := proxy.Next(b.Current()); phase {
		case "withdraw":
			proxy = proxy.Withdraw(planned)
		case "publish":
			proxy = planned
		}
		writer = writer.Next(b.Current()).ShareIngresses(proxy)
		if got, want := text(writer), text(route.New(b.Current())); got != want {
			t.Fatalf("got\n%s\nwant\n%s", got, want)
		}
		for _, class := range []string{"", "nginx"} {
			own := writer.ClassView(class).Hosts()
			hosts[class] += len(own)
			if phase == "publish" && !slices.Equal(own, proxy.ClassView(class).Hosts()) {
				t.Fatalf("the plans do not share the hosts of class %q", class)
			}
		}
	}
	if hosts[""] == 0 || hosts["nginx"] == 0 {
		t.Errorf("hosts by class: %v", hosts)
	}
}

// Routes with equal parents share them, so each must still get only its own hostnames.
func TestRoutesThatShareTheirParentsKeepTheirHostnames(t *testing.T) {
	manifest := `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
  spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: minato,
  listeners: [{name: http, port: 80, protocol: HTTP, hostname: '*.test', allowedRoutes: {namespaces: {from: All}}}]}}`
	for _, namespace := range []string{"a", "b"} {
		manifest += fmt.Sprintf(`
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web, namespace: %s},
  spec: {parentRefs: [{name: edge, namespace: default}], hostnames: [%[1]s.test, %[1]s.example]}}`, namespace)
	}
	var objects filesource.Objects
	if err := objects.Parse("routes", []byte(manifest)); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	objects.Populate(b)
	routes := slices.Collect(b.Current().GatewayAPI.Routes.Values())
	if len(routes) != 2 || &routes[0].Parents[0] != &routes[1].Parents[0] {
		t.Fatalf("the routes do not share their parents: %v", routes)
	}
	for _, r := range routes {
		got := r.Parents[0].Attachments[0].Hostnames(r.Hostnames)
		if want := []string{r.Ref.Namespace + ".test"}; !slices.Equal(got, want) {
			t.Errorf("%s has the hostnames %q, want %q", r.Ref, got, want)
		}
	}
}
