//go:build linux

package ingress_test

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/inspect/remote"
	"minato/internal/inspect/show"
	"minato/internal/migrate/ingress"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source/nginx"
	"minato/test/kit/preflighttest"
)

// The tests in this file imitate the Ingresses of Argo Rollouts and Flagger. Neither tool runs.

// storefront returns a main Ingress whose one rule sends / to Service web, and /api to Service api.
func storefront(namespace string, annotations ...string) *networkingv1.Ingress {
	host := namespace + ".test"
	i := newIngress(namespace+"/storefront", "nginx", host+" Prefix / web", host+" Prefix /api api")
	first := i.Spec.Rules[0].HTTP
	first.Paths = append(first.Paths, i.Spec.Rules[1].HTTP.Paths...)
	i.Spec.Rules = i.Spec.Rules[:1]

	i.CreationTimestamp = metav1.Unix(1, 0)
	annotate(i, annotations...)
	return i
}

// annotate sets annotations of ingress-nginx, which are written NAME=VALUE.
func annotate(i *networkingv1.Ingress, annotations ...string) {
	for _, a := range annotations {
		name, value, _ := strings.Cut(a, "=")
		metav1.SetMetaDataAnnotation(&i.ObjectMeta, nginx.AnnotationPrefix+name, value)
	}
}

// flaggerCanary returns a copy of a whole Ingress with its annotations, in which one Service has the suffix -canary.
func flaggerCanary(main *networkingv1.Ingress, service string, annotations ...string) *networkingv1.Ingress {
	canary := main.DeepCopy()
	canary.Name += "-canary"
	canary.CreationTimestamp = metav1.Unix(2, 0)
	for _, rule := range canary.Spec.Rules {
		for _, path := range rule.HTTP.Paths {
			if path.Backend.Service.Name == service {
				path.Backend.Service.Name += "-canary"
			}
		}
	}

	annotate(canary, "canary=true", "canary-weight=0")
	annotate(canary, annotations...)
	return canary
}

// argoCanary is like flaggerCanary, but without the annotations of the main Ingress. The Rollout is named after its
// Service.
func argoCanary(main *networkingv1.Ingress, service string, annotations ...string) *networkingv1.Ingress {
	bare := main.DeepCopy()
	bare.Name = service + "-" + main.Name
	bare.Annotations = nil
	return flaggerCanary(bare, service, annotations...)
}

// release is a world in which minato has taken over the class nginx.
type release struct{ *world }

// startRelease starts one pod for each of the Services, and then creates the other objects.
func startRelease(t *testing.T, services string, objects ...runtime.Object) release {
	t.Helper()
	return startReleaseWith(t, nil, services, objects...)
}

// startReleaseWith also sets keys of the controller's ConfigMap.
func startReleaseWith(t *testing.T, keys map[string]string, services string, objects ...runtime.Object) release {
	t.Helper()
	var policy model.IngressPolicy
	must(t, policy.AddTakeOverClasses("nginx"))
	must(t, policy.AddTakeOverConfigMaps("edge/controller"))
	controllers := slices.DeleteFunc(decode(t, preflighttest.TakeOverManifests), func(o runtime.Object) bool {
		_, isIngress := o.(*networkingv1.Ingress)
		return isIngress
	})
	for _, o := range controllers {
		if configMap, ok := o.(*corev1.ConfigMap); ok && configMap.Name == "controller" {
			configMap.Data = keys
		}
	}

	w := newWorldWith(t, policy, controllers...)
	for service := range strings.FieldsSeq(services) {
		w.serve(service, 1)
	}
	w.add(objects...)

	// Each kind arrives in order, so a response from the newest Service by the newest Ingress means that all are there.
	w.serve("ready", 1)
	w.add(newIngress("ready", "nginx", "ready.test Prefix / ready"))
	w.exposed("ready")
	for deadline := time.Now().Add(wait); ; time.Sleep(time.Millisecond) {
		if response, _ := w.send(http.MethodGet, "http://ready.test/"); response.StatusCode == http.StatusOK {
			return release{w}
		}
		if time.Now().After(deadline) {
			t.Fatal("the proxy does not serve the last Ingress")
		}
	}
}

// count sends some requests, and returns how many each Service has answered. An error counts under its status.
func (r release) count(requests int, url string, headers ...string) map[string]int {
	r.t.Helper()
	counts := map[string]int{}
	for range requests {
		response, body := r.send(http.MethodGet, url, headers...)
		service, _, _ := strings.Cut(body, " ")
		if response.StatusCode != http.StatusOK {
			service = response.Status
		}
		counts[service]++
	}
	return counts
}

// wantAll checks that one Service answers all of 20 requests.
func (r release) wantAll(service, url string, headers ...string) {
	r.t.Helper()
	if got := r.count(20, url, headers...); got[service] != 20 {
		r.t.Errorf("%s %q is answered by %v, want only %s", url, headers, got, service)
	}
}

// wantRoute checks that requests, explain and show routes agree about the Service for a path.
func (r release) wantRoute(service, host, path string) {
	r.t.Helper()
	url := "http://" + host + path
	r.wantAll(service, url)

	request := r.explain(url).HTTP
	if request.Service != service || !strings.Contains(request.Route, "-> "+service+":8080") {
		r.t.Errorf("explain %s: route %q to Service %s, want %s", url, request.Route, request.Service, service)
	}

	rows, text := r.showRoutes()
	if !strings.Contains(text, "\n  "+request.Route) {
		r.t.Errorf("show routes lacks the route %q:\n%s", request.Route, text)
	}
	hostRow := rows.Hosts[slices.IndexFunc(rows.Hosts, func(h show.Host) bool { return h.Host == host })]
	for _, row := range slices.Backward(hostRow.Routes) { // rules with conditions come before the plain one
		if row.Path == path && row.Type != "default" {
			if row.Service != service {
				r.t.Errorf("show routes sends %s to %s, want %s", url, row.Service, service)
			}
			return
		}
	}
	r.t.Errorf("show routes has no row for %s", url)
}

func (r release) explainWorld() explain.World {
	outside, err := remote.Read(r.t.Context(), r.api, "default")
	must(r.t, err)
	return explain.World{Snapshot: r.source.Current(), Names: outside.World.Names, ProxyService: model.IngressService}
}

func (r release) explain(to string) explain.Result {
	r.t.Helper()
	result, err := trace.Explain(r.explainWorld(), explain.Query{To: to, From: "lan"})
	must(r.t, err)
	if result.Verdict != explain.Delivered || result.HTTP == nil {
		r.t.Fatalf("explain %s: %s: %s", to, result.Verdict, result.Reason)
	}
	return result
}

func (r release) showRoutes() (rows show.Routes, text string) {
	r.t.Helper()
	snapshot := r.source.Current().ForNode(&model.Node{Name: "node1"})
	view, err := show.NewView("routes", show.World{Snapshot: snapshot, RoutePlan: route.New(snapshot)},
		model.ServiceName{})
	must(r.t, err)

	var out strings.Builder
	must(r.t, view.WriteText(&out))
	return view.Rows.(show.Routes), out.String()
}

// wantFindings checks what explain --all says about Ingresses. A finding is written "NAME CODE".
func (r release) wantFindings(want ...string) {
	r.t.Helper()
	report := check.Run(r.explainWorld(), "")
	var got, reasons []string
	for _, f := range slices.Concat(report.Findings, report.Notes) {
		if f.Kind == "Ingress" {
			got = append(got, fmt.Sprint(f.Name, " ", f.Code))
			reasons = append(reasons, f.Reason)
		}
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("explain --all finds %q, want %q: %q", got, want, reasons)
	}
}

// wantDiffering checks which Ingresses migrate does not expect to work as before.
func (r release) wantDiffering(want ...string) {
	r.t.Helper()
	migration, err := ingress.Check(r.t.Context(), r.api, model.IngressPolicy{})
	must(r.t, err)

	var got []string
	for _, i := range migration.Ingresses {
		if i.Result != ingress.Works {
			got = append(got, i.Ingress)
		}
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("migrate warns of %q, want %q: %+v", got, want, migration.Ingresses)
	}
}

const shopServices = "shop/web shop/web-canary shop/api shop/api-canary"

func TestTwoRolloutsOnOneIngressEachGetTheirWeight(t *testing.T) {
	suffix := map[string]string{"0": "", "100": "-canary"}
	for _, weights := range [][2]string{{"100", "100"}, {"100", "0"}, {"0", "100"}, {"0", "0"}} {
		web, api := weights[0], weights[1]
		t.Run("web="+web+",api="+api, func(t *testing.T) {
			// The other namespace has the same names, and the opposite weights.
			shop, staging := storefront("shop"), storefront("staging")
			r := startRelease(t, shopServices+" "+strings.ReplaceAll(shopServices, "shop", "staging"),
				shop, argoCanary(shop, "web", "canary-weight="+web), argoCanary(shop, "api", "canary-weight="+api),
				staging, argoCanary(staging, "web", "canary-weight="+api), argoCanary(staging, "api", "canary-weight="+web))

			r.wantRoute("shop/web"+suffix[web], "shop.test", "/")
			r.wantRoute("shop/api"+suffix[api], "shop.test", "/api")
			r.wantRoute("staging/web"+suffix[api], "staging.test", "/")
			r.wantRoute("staging/api"+suffix[web], "staging.test", "/api")
			r.wantFindings()
			r.wantDiffering()
		})
	}
}

func TestTwoRolloutsSplitByTheirOwnTotals(t *testing.T) {
	main := storefront("shop")
	r := startRelease(t, shopServices, main, argoCanary(main, "web", "canary-weight=20"),
		argoCanary(main, "api", "canary-weight=800", "canary-weight-total=1000"))

	// The standard deviation is 9 requests, so the tolerance is seven of them.
	const requests, tolerance = 500, 63
	for _, c := range []struct {
		path, service string
		want          int
	}{{"/", "shop/web", 100}, {"/api", "shop/api", 400}} {
		counts := r.count(requests, "http://shop.test"+c.path)
		canary := counts[c.service+"-canary"]
		if canary < c.want-tolerance || canary > c.want+tolerance || canary+counts[c.service] != requests {
			t.Errorf("%s is answered by %v, want about %d from the canary", c.path, counts, c.want)
		}
	}
}

func TestTwoRolloutsHaveTheirOwnHeadersAndCookies(t *testing.T) {
	main := storefront("shop")
	r := startRelease(t, shopServices, main,
		argoCanary(main, "web", "canary-by-header=X-Web", "canary-by-cookie=web"),
		argoCanary(main, "api", "canary-by-header=X-Api", "canary-by-header-value=next"))

	r.wantAll("shop/web-canary", "http://shop.test/", "X-Web: always")
	r.wantAll("shop/web-canary", "http://shop.test/", "Cookie: cart=1; web=always")
	r.wantAll("shop/web", "http://shop.test/", "X-Api: next")
	r.wantAll("shop/api-canary", "http://shop.test/api", "X-Api: next")
	r.wantAll("shop/api", "http://shop.test/api", "X-Web: always")
}

func TestASessionStaysWithItsVersion(t *testing.T) {
	main := storefront("shop", "affinity=cookie")
	r := startRelease(t, shopServices, main, argoCanary(main, "web", "canary-weight=50"),
		argoCanary(main, "api", "canary-weight=50"))

	for _, url := range []string{"http://shop.test/", "http://shop.test/api"} {
		cookies := map[string]string{} // by Service
		for range 50 {
			response, body := r.send(http.MethodGet, url)
			service, _, _ := strings.Cut(body, " ")
			cookies[service], _, _ = strings.Cut(response.Header.Get("Set-Cookie"), ";")
		}
		if len(cookies) != 2 {
			t.Errorf("%s is answered by %v, want both versions", url, slices.Collect(maps.Keys(cookies)))
		}
		for service, cookie := range cookies {
			r.wantAll(service, url, "Cookie: "+cookie)
		}
	}
}

func TestExplainFollowsThePathThatACanaryShares(t *testing.T) {
	main := storefront("shop", "use-regex=true")
	main.Spec.Rules[0].HTTP.Paths[1].Path = "/api(/|$)"
	r := startRelease(t, shopServices, main, argoCanary(main, "api", "canary-weight=100"))

	request := r.explain("ingress/shop/api-storefront-canary").HTTP
	if request.Path != "/api" || request.Service != "shop/api-canary" {
		t.Errorf("explain follows %s to %s", request.Path, request.Service)
	}
	r.wantAll("shop/api-canary", "http://shop.test/api")
}

func TestACanaryWithoutAServiceLeavesItsShareToTheMainIngress(t *testing.T) {
	for _, weight := range []string{"100", "30"} {
		t.Run(weight, func(t *testing.T) {
			main := storefront("shop")
			r := startRelease(t, "shop/web shop/api", main, argoCanary(main, "web", "canary-weight="+weight))

			r.wantRoute("shop/web", "shop.test", "/")
			r.wantFindings("web-storefront-canary BackendMissing")
			if reason := r.explain("http://shop.test/").Reason; !strings.Contains(reason, "gets no requests") {
				t.Errorf("explain says: %s", reason)
			}

			const problem = "there is no Service shop/web-canary, so requests for it go to the backend of the main Ingress"
			rows, text := r.showRoutes()
			for _, output := range []string{fmt.Sprint(rows), text} {
				if !strings.Contains(output, problem) || strings.Contains(output, "503") || strings.Contains(output, "of 100") {
					t.Errorf("show routes says:\n%s", output)
				}
			}
		})
	}
}

func TestAMissingServiceThatIsAlsoAMainBackendStillFails(t *testing.T) {
	main := storefront("shop")
	preview := newIngress("shop/preview", "nginx", "preview.test Prefix / web-canary")
	r := startRelease(t, "shop/web shop/api", main, preview, argoCanary(main, "web", "canary-weight=100"))

	r.wantAll("shop/web", "http://shop.test/")
	r.wantAll("503 Service Unavailable", "http://preview.test/")
	if rows, _ := r.showRoutes(); !strings.Contains(fmt.Sprint(rows.Backends), "get error 503") {
		t.Errorf("show routes has the backends %v", rows.Backends)
	}
	r.wantDiffering("shop/web-storefront-canary") // ingress-nginx cannot use a Service in both roles
}

func TestACopiedPathNeverTakesTheRequestsOfAnotherIngress(t *testing.T) {
	older := newIngress("shop/older", "nginx", "shop.test Prefix /api gateway")
	main := storefront("shop")
	r := startRelease(t, shopServices+" shop/gateway", older, main, argoCanary(main, "web", "canary-weight=100"))

	r.wantRoute("shop/web-canary", "shop.test", "/")
	r.wantRoute("shop/gateway", "shop.test", "/api")
	r.wantFindings("storefront PathTaken")
}

func TestACanaryWithOnlyCopiedPathsIsReported(t *testing.T) {
	main := storefront("shop")
	canary := argoCanary(main, "other", "canary-weight=100")
	canary.Spec.Rules[0].HTTP.Paths[1].Path = "/api/" // the same prefix as /api
	r := startRelease(t, shopServices, main, canary)

	r.wantFindings("other-storefront-canary CanaryUnused")
	r.wantDiffering()
}

func TestACanaryIsJudgedByTheBackendProtocolOfItsMainIngress(t *testing.T) {
	main := storefront("shop", "backend-protocol=HTTPS")
	objects := []runtime.Object{main, argoCanary(main, "web", "canary-weight=100")}
	for n, name := range strings.Fields(shopServices) {
		port := corev1.ServicePort{Name: "https", Port: 8080, AppProtocol: new("https")}
		slice := &discoveryv1.EndpointSlice{ObjectMeta: object(name), AddressType: discoveryv1.AddressTypeIPv4,
			Ports:     []discoveryv1.EndpointPort{{Name: &port.Name, Port: &port.Port}},
			Endpoints: []discoveryv1.Endpoint{{Addresses: []string{fmt.Sprint("10.244.1.", 100+n)}}}}
		slice.Labels = map[string]string{discoveryv1.LabelServiceName: slice.Name}
		objects = append(objects, slice, &corev1.Service{ObjectMeta: object(name),
			Spec: corev1.ServiceSpec{ClusterIP: fmt.Sprint("10.96.1.", n+1), Ports: []corev1.ServicePort{port}}})
	}

	startRelease(t, "", objects...).wantFindings()
}

// flaggerStorefront has more of what Flagger copies: another host, a default backend and annotations.
func flaggerStorefront() *networkingv1.Ingress {
	main := storefront("shop", "server-alias=store.test", "proxy-body-size=8m")
	main.Spec.Rules = append(main.Spec.Rules, newIngress("", "", "wiki.test Prefix / wiki").Spec.Rules...)
	main.Spec.DefaultBackend = backend("wiki")
	return main
}

func TestFlaggerReleasesOneServiceOfAnIngress(t *testing.T) {
	main := flaggerStorefront()
	r := startRelease(t, shopServices+" shop/wiki", main, flaggerCanary(main, "api", "canary-weight=100"))

	r.wantRoute("shop/api-canary", "shop.test", "/api")
	r.wantRoute("shop/api-canary", "store.test", "/api")
	r.wantRoute("shop/web", "shop.test", "/")
	r.wantRoute("shop/wiki", "wiki.test", "/")
	r.wantFindings()
	r.wantDiffering()
	if _, text := r.showRoutes(); strings.Count(text, "storefront-canary") != 2 {
		t.Errorf("show routes names the canary beside /api of the host and its alias:\n%s", text)
	}
}

func TestFlaggerRunsAnABTest(t *testing.T) {
	main := flaggerStorefront()
	r := startRelease(t, shopServices+" shop/wiki", main, flaggerCanary(main, "api", "canary-by-cookie=insider",
		"canary-by-header=x-client", "canary-by-header-pattern=^beta-.*"))

	r.wantAll("shop/api-canary", "http://shop.test/api", "X-Client: beta-7")
	r.wantAll("shop/api-canary", "http://shop.test/api", "Cookie: insider=always")
	r.wantAll("shop/api", "http://shop.test/api", "X-Client: stable")
	r.wantAll("shop/web", "http://shop.test/", "X-Client: beta-7")
	if _, text := r.showRoutes(); strings.Contains(text, "prefix / with") {
		t.Errorf("show routes has conditions for a copied path:\n%s", text)
	}
}

func TestACanaryWithoutPodsIsBrokenOnlyIfItAsksForRequests(t *testing.T) {
	for weight, want := range map[string][]string{"0": nil, "10": {"storefront-canary BackendNotReady"}} {
		t.Run(weight, func(t *testing.T) {
			main := storefront("shop")
			scaledToZero := &corev1.Service{ObjectMeta: object("shop/api-canary"), Spec: corev1.ServiceSpec{
				ClusterIP: "10.96.1.1", Selector: map[string]string{"app": "api"}, Ports: []corev1.ServicePort{{Port: 8080}}}}
			r := startRelease(t, "shop/web shop/api", scaledToZero, main, flaggerCanary(main, "api", "canary-weight="+weight))

			r.wantRoute("shop/api", "shop.test", "/api")
			r.wantFindings(want...)
		})
	}
}

func TestAMissingServiceIsReportedOnlyForTheMainIngress(t *testing.T) {
	main := flaggerStorefront()
	r := startRelease(t, shopServices, main, flaggerCanary(main, "api"))

	r.wantFindings("storefront BackendMissing")
}

func TestALegacyCanaryStartsNoSession(t *testing.T) {
	main := storefront("shop", "affinity=cookie")
	canary := argoCanary(main, "web", "canary-weight=100", "canary-by-header=X-Canary", "affinity-canary-behavior=legacy")
	r := startRelease(t, shopServices, main, canary)

	response, body := r.send(http.MethodGet, "http://shop.test/")
	if cookie := response.Header.Get("Set-Cookie"); cookie != "" || !strings.HasPrefix(body, "shop/web-canary ") {
		t.Errorf("got %q with the cookie %q, want the canary without a cookie", body, cookie)
	}

	response, _ = r.send(http.MethodGet, "http://shop.test/", "X-Canary: never")
	session, _, _ := strings.Cut(response.Header.Get("Set-Cookie"), ";")
	r.wantAll("shop/web", "http://shop.test/", "Cookie: "+session)
	r.wantFindings()
}

// As in ingress-nginx, and unlike on a Gateway.
func TestASessionStaysAtACanaryWithoutAWeight(t *testing.T) {
	main := storefront("shop", "affinity=cookie")
	r := startRelease(t, shopServices, main, argoCanary(main, "web", "canary-weight=0", "canary-by-header=X-Canary"))

	response, _ := r.send(http.MethodGet, "http://shop.test/", "X-Canary: always")
	session, _, _ := strings.Cut(response.Header.Get("Set-Cookie"), ";")
	r.wantAll("shop/web-canary", "http://shop.test/", "Cookie: "+session)

	const want = "clients with a session at shop/web-canary"
	if got := r.explain("http://shop.test/").Reason; !strings.Contains(got, want) {
		t.Errorf("explain says %q, want %q", got, want)
	}
}

func TestCanaryBehaviorHasNoEffectOnAMainIngress(t *testing.T) {
	main := storefront("shop", "affinity=cookie", "affinity-canary-behavior=legacy")
	r := startRelease(t, shopServices, main, argoCanary(main, "web", "canary-by-header=X-Canary"))

	response, _ := r.send(http.MethodGet, "http://shop.test/", "X-Canary: always")
	session, _, _ := strings.Cut(response.Header.Get("Set-Cookie"), ";")
	r.wantAll("shop/web-canary", "http://shop.test/", "Cookie: "+session)
	r.wantFindings("storefront ValueInvalid")
	r.wantDiffering()
}

func TestACanaryInheritsTheSettingsOfItsMainIngress(t *testing.T) {
	for _, annotations := range []string{"auth-type=digest auth-secret=users", "auth-type=basic auth-secret=missing",
		"whitelist-source-range=10.9.0.0/16", "enable-modsecurity=true", "permanent-redirect=https://new.test"} {
		t.Run(annotations, func(t *testing.T) {
			main := storefront("shop")
			canary := argoCanary(main, "web", "canary-weight=100")
			annotate(canary, strings.Fields(annotations)...)
			r := startRelease(t, shopServices, main, canary)

			r.wantRoute("shop/web-canary", "shop.test", "/")
			r.wantFindings("web-storefront-canary SettingIgnored")
			r.wantDiffering()
		})
	}
}

func TestCopiedAnnotationsAreReportedOnlyForTheMainIngress(t *testing.T) {
	for annotations, want := range map[string][]string{
		"whitelist-source-range=10.9.0.0/16":              nil,
		"affinity=cookie affinity-canary-behavior=legacy": nil,
		"proxy-body-size=lots":                            {"storefront ValueInvalid"},
		"auth-type=digest auth-secret=users":              {"storefront Closed"},
	} {
		t.Run(annotations, func(t *testing.T) {
			main := storefront("shop", strings.Fields(annotations)...)
			startRelease(t, shopServices, main, flaggerCanary(main, "api", "canary-weight=100")).wantFindings(want...)
		})
	}
}

func TestClientCertificatesOfACanaryStillCloseItsHost(t *testing.T) {
	main := storefront("shop")
	r := startRelease(t, shopServices, main, argoCanary(main, "web", "auth-tls-secret=shop/missing"))

	r.wantAll("503 Service Unavailable", "http://shop.test/")
	r.wantFindings("storefront Closed", "web-storefront-canary Closed")
}

// startCanaryPods creates the Service web-canary, and waits until it gets requests.
func (r release) startCanaryPods(pods int) {
	r.t.Helper()
	r.serve("shop/web-canary", pods)
	for deadline := time.Now().Add(wait); r.count(1, "http://shop.test/")["shop/web-canary"] == 0; {
		if time.Now().After(deadline) {
			r.t.Fatal("the canary gets no requests")
		}
	}
}

func TestACanaryHashesByItsOwnKey(t *testing.T) {
	main := storefront("shop", "upstream-hash-by=$request_uri")
	r := startRelease(t, "shop/web shop/api", main,
		argoCanary(main, "web", "canary-weight=100", "upstream-hash-by=$http_x_user"))
	r.startCanaryPods(4)

	pods := map[string]bool{}
	for n := range 30 {
		_, body := r.send(http.MethodGet, fmt.Sprint("http://shop.test/", n), "X-User: ann")
		pod, _, _ := strings.Cut(body, ":")
		pods[pod] = true
	}
	if len(pods) != 1 {
		t.Errorf("one user reaches %v", pods)
	}
	r.wantFindings()
}

func TestACanaryOfARedirectIsReported(t *testing.T) {
	main := storefront("shop", "permanent-redirect=https://new.test")
	r := startRelease(t, shopServices, main, argoCanary(main, "web", "canary-weight=50"))

	r.wantFindings("web-storefront-canary CanaryUnused")
	r.wantDiffering() // ingress-nginx redirects too
}

func TestTheAdviceForAMissingCanaryServiceKeepsTheCanary(t *testing.T) {
	main := storefront("shop")
	r := startRelease(t, "shop/web shop/api", main, argoCanary(main, "api", "canary-weight=20"))

	findings := check.Run(r.explainWorld(), "shop").Findings
	if len(findings) != 1 || !strings.Contains(findings[0].Reason, "go to the backend of the main Ingress") ||
		!strings.HasPrefix(findings[0].Advice[0], "create the Service") {
		t.Errorf("explain --all finds %+v", findings)
	}
}

func TestACanaryWithABlockedWordGetsNoRequests(t *testing.T) {
	blocklist := map[string]string{"annotation-value-word-blocklist": "load_module"}
	main := storefront("shop")
	canary := argoCanary(main, "web", "canary-weight=100", "upstream-vhost=load_module")
	r := startReleaseWith(t, blocklist, shopServices, main, canary)

	r.wantAll("shop/web", "http://shop.test/")
	r.wantFindings("web-storefront-canary CanaryUnused")
}

func TestACanaryHashesByAVariableOfItsMainIngress(t *testing.T) {
	main := storefront("shop", "configuration-snippet=set $user $http_x_user;", "upstream-hash-by=$user")
	r := startRelease(t, "shop/web shop/api", main, flaggerCanary(main, "web", "canary-weight=100"))
	r.startCanaryPods(4)

	pods := map[string]bool{}
	for n := range 30 {
		_, body := r.send(http.MethodGet, "http://shop.test/", fmt.Sprint("X-User: user", n))
		pod, _, _ := strings.Cut(body, ":")
		pods[pod] = true
	}
	if len(pods) == 1 {
		t.Errorf("all users reach %v", pods)
	}
}
