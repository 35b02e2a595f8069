package source_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/source"
	"minato/internal/source/dryrun"
	"minato/internal/source/ingress"
	"minato/internal/source/metallb"
	"minato/test/kit/filesource"
)

// The panics of these tests come from converters and Planners that the tests pass in, as the program passes its own.

// cluster is a Builder that has read everything, with minato's IngressClass and an open Ingress for all of shop.test.
func cluster(t testing.TB) *source.Builder {
	t.Helper()
	var o filesource.Objects
	err := o.Parse("cluster", []byte(`{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato},
  spec: {controller: minato.io/ingress}}`))
	if err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	o.Populate(b)
	readIngress(b, shop("open", "/"), works(ingress.Convert))
	return b
}

// shop is an Ingress for one path of shop.test, with names and values of annotations.
func shop(name, path string, annotations ...string) *networkingv1.Ingress {
	o := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name, UID: "uid",
		Annotations: map[string]string{"kubernetes.io/ingress.class": "minato"}}}
	for pair := range slices.Chunk(annotations, 2) {
		o.Annotations[nginx+pair[0]] = pair[1]
	}
	o.Spec.Rules = []networkingv1.IngressRule{{Host: "shop.test"}}
	o.Spec.Rules[0].HTTP = &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{Path: path,
		Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: "web",
			Port: networkingv1.ServiceBackendPort{Number: 80}}}}}}
	return o
}

func works[O, T any](convert func(O) T) func(O) (T, bool) {
	return func(o O) (T, bool) { return convert(o), true }
}

func panics[O, T any](O) (T, bool) { panic("injected") }

func readIngress(b *source.Builder, o *networkingv1.Ingress,
	convert func(*networkingv1.Ingress) (*model.Ingress, bool)) {
	b.Update(func(b *source.Batch) { source.Store(b, &b.Ingresses, source.Convert(o, convert)) })
}

func readService(b *source.Builder, o *corev1.Service, convert func(*corev1.Service) (*source.ServiceObject, bool)) {
	b.Update(func(b *source.Batch) { source.Store(b, &b.Services, source.Convert(o, convert)) })
}

// answerer says which Ingress gets a request for a path of shop.test, and whether it is closed.
func answerer(t *testing.T, s *model.Snapshot, path string) string {
	t.Helper()
	p, err := table.ParsePath(path)
	if err != nil {
		t.Fatal(err)
	}
	q := table.Request{Port: route.IngressPort(false), Host: "shop.test", Path: p}
	r := route.New(s).Lookup(q, table.DefaultVariables).Rule
	switch {
	case r == nil:
		return "nobody"
	case r.FailsClosed():
		return "closed"
	}
	return r.Source.Name
}

func wantAside(t *testing.T, s *model.Snapshot, want ...string) {
	t.Helper()
	var got []string
	for _, a := range s.Quarantined {
		got = append(got, a.Object.String())
		if !strings.Contains(a.String(), "quarantine_test.go") {
			t.Errorf("the text does not say where the panic was: %s", a)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("set aside are %q, want %q", got, want)
	}
}

// failing is a Planner that runs the real plans, and panics for the snapshots that are bad.
func failing(bad func(*model.Snapshot) bool) model.Planner {
	var wrap func(model.Planner) model.Planner
	wrap = func(plan model.Planner) model.Planner {
		return func(s *model.Snapshot) model.Planner {
			if bad(s) {
				panic("injected")
			}
			return wrap(plan(s))
		}
	}
	return wrap(dryrun.NewPlanner(dryrun.Config{}))
}

func TestAServiceThatCannotBeReadKeepsItsLastVersionUntilItIsCorrectedOrDeleted(t *testing.T) {
	b, good, bad := cluster(t), works(source.ConvertService), panics[*corev1.Service, *source.ServiceObject]
	readService(b, newService("web", "10.96.0.1", ""), good)
	first := b.Current().Service(web("web"))
	b.Update(func(b *source.Batch) { // a new list, as after a lost connection
		source.StoreAll(b, &b.Services, []source.Conversion[*source.ServiceObject]{
			source.Convert(newService("web", "10.96.0.1", "192.0.2.1"), bad),
			source.Convert(newService("db", "10.96.0.2", ""), good)})
	})
	wantAside(t, b.Current(), "Service default/web")
	if s := b.Current(); s.Service(web("web")) != first || s.Service(web("db")) == nil {
		t.Errorf("want the first version of web, and db:\n%s", text(s))
	}
	readService(b, newService("web", "10.96.0.1", "192.0.2.2"), good)
	if wantAside(t, b.Current()); len(b.Current().Service(web("web")).Frontends) != 2 {
		t.Errorf("the corrected Service is not in force:\n%s", text(b.Current()))
	}
	readService(b, newService("web", "10.96.0.1", ""), bad)
	b.Update(func(b *source.Batch) {
		source.Store(b, &b.Services, source.DeletionOf[*source.ServiceObject](web("web")))
	})
	if wantAside(t, b.Current()); b.Current().Service(web("web")) != nil {
		t.Error("the deleted Service is still there")
	}
}

func TestAServiceThatIsSetAsideNeitherOpensNorLosesItsLoadBalancerAddress(t *testing.T) {
	balancer := func(ranges ...string) *corev1.Service {
		o := newService("web", "10.96.0.1", "")
		o.Spec.Type, o.Spec.LoadBalancerSourceRanges = corev1.ServiceTypeLoadBalancer, ranges
		o.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
		return o
	}
	for stage, setAside := range map[string]func(*source.Builder){
		"read": func(b *source.Builder) {
			readService(b, balancer("10.0.0.0/8"), panics[*corev1.Service, *source.ServiceObject])
		},
		"plan": func(b *source.Builder) {
			good := b.Current()
			readService(b, balancer("10.0.0.0/8"), works(source.ConvertService))
			b.QuarantinePanickingObjects(good, failing(func(s *model.Snapshot) bool {
				return s.Service(web("web")) != nil && len(s.Service(web("web")).SourceRanges) > 0
			}))
		},
	} {
		for _, before := range []int{0, 1} {
			b := cluster(t)
			if before > 0 {
				readService(b, balancer(), works(source.ConvertService))
			}
			setAside(b)
			wantAside(t, b.Current(), "Service default/web")
			s := b.Current().Service(web("web"))
			if len(s.Frontends) != before || before > 0 && s.Frontends[0].Kind != model.ClusterIP ||
				len(s.LoadBalancerAddrs) != 1 {
				t.Errorf("%s, %d earlier versions: %s", stage, before, text(b.Current()))
			}
		}
	}
}

func TestAProtectedIngressThatIsSetAsideIsClosed(t *testing.T) {
	planFails := func(bad func(*model.Ingress) bool) func(*source.Builder, *networkingv1.Ingress) {
		return func(b *source.Builder, o *networkingv1.Ingress) {
			good := b.Current()
			readIngress(b, o, works(ingress.Convert))
			b.QuarantinePanickingObjects(good, failing(func(s *model.Snapshot) bool {
				return s.Ingress(web("admin")) != nil && bad(s.Ingress(web("admin")))
			}))
		}
	}
	unread := func(b *source.Builder, o *networkingv1.Ingress) {
		readIngress(b, o, panics[*networkingv1.Ingress, *model.Ingress])
	}
	annotation := planFails(func(i *model.Ingress) bool { return i.Policy().MaxBody > 0 })
	path := planFails(func(i *model.Ingress) bool { return i.Rules[0].Paths[0].Path == "/admin" })
	protected := shop("admin", "/admin", "proxy-body-size", "1m", "allowlist-source-range", "10.0.0.0/8")
	open := shop("admin", "/admin", "proxy-body-size", "1m")
	for _, c := range []struct {
		name         string
		before, now  *networkingv1.Ingress
		setAside     func(*source.Builder, *networkingv1.Ingress)
		admin, other string
	}{
		{"read, no earlier version", nil, protected, unread, "closed", "open"},
		{"read, open before", shop("admin", "/admin"), protected, unread, "closed", "open"},
		{"read, another path before", shop("admin", "/old"), protected, unread, "closed", "open"},
		{"read, regular expression", nil, shop("admin", "/ad.*", "use-regex", "true", "auth-url", "http://a"), unread,
			"closed", "open"},
		{"read, client certificates", nil, shop("admin", "/admin", "auth-tls-secret", "a/b"), unread, "closed", "closed"},
		{"read, never protected", shop("admin", "/admin"), open, unread, "admin", "open"},
		{"read, never protected, no earlier version", nil, open, unread, "open", "open"},
		{"plan, no earlier version", nil, protected, annotation, "closed", "open"},
		{"plan, open before", shop("admin", "/admin"), protected, annotation, "closed", "open"},
		{"plan, the path is the cause", nil, protected, path, "closed", "closed"},
		{"plan, never protected", shop("admin", "/admin"), open, annotation, "admin", "open"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := cluster(t)
			if c.before != nil {
				readIngress(b, c.before, works(ingress.Convert))
			}
			c.setAside(b, c.now)
			readService(b, newService("db", "10.96.0.2", ""), works(source.ConvertService))
			readIngress(b, shop("third", "/third"), works(ingress.Convert))
			s := b.Current()
			wantAside(t, s, "Ingress default/admin")
			if admin, other := answerer(t, s, "/admin/x"), answerer(t, s, "/x"); admin != c.admin || other != c.other {
				t.Errorf("/admin/x: %s, /x: %s; want %s and %s", admin, other, c.admin, c.other)
			}
			readIngress(b, shop("admin", "/new"), works(ingress.Convert))
			if wantAside(t, b.Current()); answerer(t, b.Current(), "/new") != "admin" {
				t.Error("the corrected Ingress is not in force")
			}
		})
	}
}

func TestPasswordsThatCannotBeReadCloseTheirIngressAndAreNotQuoted(t *testing.T) {
	b := cluster(t)
	readIngress(b, shop("admin", "/admin", "auth-type", "basic", "auth-secret", "users"), works(ingress.Convert))
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "users"},
		Data: map[string][]byte{"auth": []byte("bob:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=")}}
	b.Update(func(b *source.Batch) {
		source.Store(b, &b.PasswordSecrets, source.Convert(secret, works(source.ConvertPasswordSecret)))
	})
	if got := answerer(t, b.Current(), "/admin"); got != "admin" {
		t.Fatalf("with its passwords, the Ingress is %s", got)
	}
	b.Update(func(b *source.Batch) {
		source.Store(b, &b.PasswordSecrets, source.Convert(secret, func(o *corev1.Secret) (*source.PasswordSecret, bool) {
			panic(string(o.Data["auth"]))
		}))
	})
	s := b.Current()
	if wantAside(t, s, "Secret default/users"); answerer(t, s, "/admin") != "closed" ||
		strings.Contains(fmt.Sprint(s.Quarantined), "bob") {
		t.Errorf("/admin: %s; set aside: %v", answerer(t, s, "/admin"), s.Quarantined)
	}
}

func TestAConfigMapOfIngressNginxThatCannotBeReadClosesItsClass(t *testing.T) {
	b := source.NewBuilder()
	b.Update(func(b *source.Batch) { b.Restrictions.TakeOverClass = "nginx" })
	new(filesource.Objects).Populate(b)
	adopted := shop("open", "/")
	adopted.Annotations["kubernetes.io/ingress.class"] = "nginx"
	readIngress(b, adopted, works(ingress.Convert))
	o := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"}}
	for i, want := range []string{"closed", "open", "closed"} {
		convert := works(source.ConvertNginxConfigMap)
		if want == "closed" {
			convert = panics
		}
		b.Update(func(b *source.Batch) {
			source.Store(b, b.NginxConfigMaps(b.Restrictions.NginxConfigMapQueries()[0]), source.Convert(o, convert))
		})
		if got := answerer(t, b.Current(), "/"); got != want {
			t.Errorf("step %d: the route is %s, want %s", i, got, want)
		}
	}
}

// Without a Problem, no pools would mean that all addresses are taken back.
func TestPoolsThatCannotBeReadAreAnErrorOfTheConfiguration(t *testing.T) {
	b := cluster(t)
	pools := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
		Data: map[string]string{"config": "address-pools: [{name: a, protocol: layer2, addresses: [192.0.2.0/24]}]"}}
	bad := panics[*corev1.ConfigMap, *metallb.PoolConfig]
	for i, step := range []struct {
		convert func(*corev1.ConfigMap) (*metallb.PoolConfig, bool)
		pools   int
		problem bool
	}{{bad, 0, true}, {metallb.ConfigMapConverter(metallb.PoolConfigNamespace), 1, false}, {bad, 1, true}} {
		b.Update(func(b *source.Batch) { source.Store(b, &b.PoolConfigs, source.Convert(pools, step.convert)) })
		if l := b.Current().LoadBalancing; len(l.Pools) != step.pools || (l.Problem != "") != step.problem {
			t.Errorf("step %d: %d pools, problem %q", i, len(l.Pools), l.Problem)
		}
	}
}

func TestIsolateFindsEveryCulpritAmongManyServicesWithFewTrials(t *testing.T) {
	b, trials := cluster(t), 0
	for i := range 1000 {
		readService(b, newService(fmt.Sprint("s", i), fmt.Sprintf("10.96.%d.%d", i/250, 1+i%250), ""),
			works(source.ConvertService))
	}
	plan := failing(func(s *model.Snapshot) bool {
		trials++
		return slices.ContainsFunc([]string{"s17", "s700"}, func(n string) bool {
			return s.Service(web(n)) != nil && len(s.Service(web(n)).Frontends) == 1
		})
	})
	b.QuarantinePanickingObjects(nil, plan) // as after a restart
	wantAside(t, b.Current(), "Service default/s17", "Service default/s700")
	if trials > 50 || b.Current().ServiceCount() != 1000 {
		t.Errorf("%d trials, %d Services", trials, b.Current().ServiceCount())
	}
	isolated := b.Current()
	b.QuarantinePanickingObjects(nil, plan) // as another node does
	if b.Update(func(*source.Batch) {}); b.Current() != isolated {
		t.Error("there is a new revision without a change")
	}
	trials = 0
	readService(b, newService("s1", "10.96.0.2", "192.0.2.1"), works(source.ConvertService))
	if s := b.Current(); trials > 0 || len(model.Diff(isolated, s).Services) != 1 || s.Revision != isolated.Revision+1 {
		t.Errorf("another Service changed: %d trials, revision %d after %d", trials, s.Revision, isolated.Revision)
	}
	readService(b, newService("s17", "10.96.9.9", ""), works(source.ConvertService))
	if !slices.Equal(b.Current().Quarantined, isolated.Quarantined) {
		t.Errorf("a version that still panics changed the reports to %v", b.Current().Quarantined)
	}
	readService(b, newService("s17", "10.96.9.9", "192.0.2.9"), works(source.ConvertService))
	b.Update(func(b *source.Batch) { b.Services.Delete(web("s700")) })
	if s := b.Current(); s.Service(web("s700")) != nil || len(s.Service(web("s17")).Frontends) != 2 {
		t.Error("the corrected Service or the deletion is not in force")
	}
	wantAside(t, b.Current())
}

func TestAnIngressThatPanicsWithAnotherOneIsTakenWhenThatIsDeleted(t *testing.T) {
	b := cluster(t)
	good := b.Current()
	readIngress(b, shop("second", "/second"), works(ingress.Convert))
	b.QuarantinePanickingObjects(good, failing(func(s *model.Snapshot) bool {
		return s.Ingress(web("open")) != nil && s.Ingress(web("second")) != nil
	}))
	wantAside(t, b.Current(), "Ingress default/second")
	b.Update(func(b *source.Batch) { b.Ingresses.Delete(web("open")) })
	if wantAside(t, b.Current()); answerer(t, b.Current(), "/second") != "second" {
		t.Error("the Ingress is not in force")
	}
}

func TestAJoinThatPanicsLeavesNoHalfChangedRecords(t *testing.T) {
	b := complete(source.ConvertService(newService("web", "10.96.0.1", "192.0.2.1")))
	// The test changes an object that the Builder owns, so that removing its claims panics.
	b.Update(func(b *source.Batch) {
		b.Services.Set(source.ConvertService(newService("db", "10.96.0.2", "192.0.2.1")))
	})
	b.Update(func(b *source.Batch) {
		twice := b.Services.Sorted()[0]
		twice.Frontends = append(twice.Frontends, twice.Frontends...)
	})
	before := b.Current().Revision
	b.Update(func(b *source.Batch) { b.Services.Delete(web("db")) })
	want := complete(source.ConvertService(newService("web", "10.96.0.1", "192.0.2.1"))).Current()
	if s := b.Current(); s.Revision != before+1 || s.ServiceCount() != 1 || len(s.Conflicts()) > 0 ||
		!slices.Equal(s.Service(web("web")).Frontends, want.Service(web("web")).Frontends) {
		t.Errorf("after revision %d:\n%s", before, text(s))
	}
	if got := fmt.Sprint(b.Current().Quarantined); !strings.Contains(got, "all objects were joined anew") {
		t.Errorf("the panic is not reported: %s", got)
	}
	b.Update(func(*source.Batch) {})
	wantAside(t, b.Current())
}
