package cutover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/test/kit/preflighttest"
)

const oldPods, ownPods = "controller", "minato-ingress-nginx"

// edge is a world with ingress-nginx and minato's Ingress pods. After each step it checks that no client would fail,
// that the API takes Ingresses, and that these keep their address.
type edge struct {
	*world
	answers    map[string]int // by the owner of a pod; 200 by default
	noLeader   bool           // minato's pods write no endpoints
	readyUntil map[string]time.Time
	listed     map[string]bool // the endpoints of the last step
	old        int             // pods of ingress-nginx in the last step
}

func newEdge(t *testing.T, replace ...string) *edge {
	e := &edge{answers: map[string]int{}, readyUntil: map[string]time.Time{},
		world: newWorld(t, "# more", strings.NewReplacer(replace...).Replace(preflighttest.TakeOverManifests))}
	e.set(func() { e.components, e.more, e.ask = []preflight.Component{preflight.Ingress}, e.stepEdge, e.answer })
	time.Sleep(5 * time.Second)
	return e
}

func (e *edge) answer(_ context.Context, pod *corev1.Pod, port int32, url string) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	want := map[string]int32{"http": 80, "https": 443}[url[:strings.Index(url, ":")]]
	if owner(*pod) == ownPods {
		want += 10000
	}
	if status, special := e.answers[owner(*pod)]; special || port != want {
		return status, nil
	}
	return 200, nil
}

func (e *edge) slices() []discoveryv1.EndpointSlice {
	return must(e.api.DiscoveryV1().EndpointSlices("edge").List(background, all)).Items
}

func (e *edge) stepEdge(pods []corev1.Pod) {
	e.checkPods(pods)
	api := e.api.DiscoveryV1().EndpointSlices("edge")
	endpoints := func(selector labels.Set) (found []discoveryv1.Endpoint) {
		for _, p := range pods {
			if isPodReady(p) && labels.SelectorFromSet(selector).Matches(labels.Set(p.Labels)) {
				found = append(found, discoveryv1.Endpoint{TargetRef: &corev1.ObjectReference{Name: p.Name}})
			}
		}
		return found
	}
	s := must(e.api.CoreV1().Services("edge").Get(background, "controller", metav1.GetOptions{}))
	_ = api.Delete(background, "controller-1", metav1.DeleteOptions{})
	must(api.Create(background,
		&discoveryv1.EndpointSlice{ObjectMeta: sliceMeta(s, "controller-1", model.SelectorController),
			Endpoints: endpoints(s.Spec.Selector)}, metav1.CreateOptions{}))
	for _, slice := range slicesManagedBy(e.slices(), ownPods) {
		if e.mayPatch(slice.Name) && !e.noLeader {
			slice.Endpoints = endpoints(labels.Set{"minato.io/class": "nginx"})
			must(api.Update(background, &slice, metav1.UpdateOptions{}))
		}
	}
	e.checkEndpoints()
}

func (e *edge) mayPatch(slice string) bool {
	for _, b := range must(e.api.RbacV1().RoleBindings("edge").List(background, all)).Items {
		role, err := e.api.RbacV1().Roles("edge").Get(background, b.RoleRef.Name, metav1.GetOptions{})
		if err == nil && b.Subjects[0].Name == ownPods && slices.Contains(role.Rules[0].ResourceNames, slice) {
			return true
		}
	}
	return false
}

// checkPods runs before the endpoints follow the pods, as a node's proxy lags behind too.
func (e *edge) checkPods(pods []corev1.Pod) {
	alike, running := 0, 0
	for _, p := range pods {
		if p.Labels["app"] == "nginx" {
			if alike++; isPodReady(p) {
				running++
			}
		}
	}
	hook := must(e.api.AdmissionregistrationV1().ValidatingWebhookConfigurations().Get(background, "admission",
		metav1.GetOptions{})).Webhooks
	if running == 0 && *hook[0].FailurePolicy != "Ignore" || *hook[1].FailurePolicy != "Fail" {
		e.t.Errorf("with %d pods of ingress-nginx, the webhooks are %v", running, hook)
	}
	if e.old > 0 && alike == 0 {
		e.t.Error("the last pod of ingress-nginx removes the address from the Ingresses")
	}
	e.old = running
	for name := range e.listed {
		if !e.outage && !slices.ContainsFunc(pods, func(p corev1.Pod) bool { return p.Name == name }) {
			e.t.Errorf("pod %s ends while it gets connections", name)
		}
	}
}

// checkEndpoints checks that the Service has a ready endpoint, and that none leaves before the load balancer knows.
func (e *edge) checkEndpoints() {
	ready, listed := e.endpoints()
	for name := range e.listed {
		if since := time.Since(e.readyUntil[name]); !listed[name] && !e.outage &&
			(e.readyUntil[name].IsZero() || since < lbHealthCheckDelay-time.Second) {
			e.t.Errorf("pod %s leaves the Service without a time for the load balancer", name)
		}
	}
	for name := range listed {
		if ready[name] {
			delete(e.readyUntil, name)
		} else if e.readyUntil[name].IsZero() {
			e.readyUntil[name] = time.Now()
		}
	}
	if e.listed = listed; len(ready) == 0 && !e.outage {
		e.t.Error("the address of ingress-nginx leads nowhere")
	}
}

func (e *edge) endpoints() (ready, listed map[string]bool) {
	ready, listed = map[string]bool{}, map[string]bool{}
	for _, slice := range e.slices() {
		for _, o := range slice.Endpoints {
			if listed[o.TargetRef.Name] = true; o.Conditions.Ready == nil || *o.Conditions.Ready {
				ready[o.TargetRef.Name] = true
			}
		}
	}
	return ready, listed
}

// state adds what a move of Ingresses can change.
func (e *edge) state() map[string]string {
	state := e.world.state()
	e.mu.Lock()
	defer e.mu.Unlock()
	_, listed := e.endpoints()
	owners := map[string]bool{}
	for name := range listed {
		owners[name[:strings.LastIndex(name, "-")]] = true
	}
	state["address"] = strings.Join(slices.Sorted(maps.Keys(owners)), "+")
	for _, slice := range slicesManagedBy(e.slices(), ownPods) {
		for _, p := range slice.Ports {
			state["ports"] += fmt.Sprint(*p.Name, ":", *p.Port, " ")
		}
	}
	hooks := must(e.api.AdmissionregistrationV1().ValidatingWebhookConfigurations().List(background, all)).Items[0]
	state["webhook"] = fmt.Sprint(hooks.Annotations, *hooks.Webhooks[0].FailurePolicy)
	state["namespace"] = fmt.Sprint(must(e.api.CoreV1().Namespaces().List(background, all)).Items[0].Labels)
	state["rights"] = fmt.Sprint(len(must(e.api.RbacV1().Roles("").List(background, all)).Items),
		len(must(e.api.RbacV1().RoleBindings("").List(background, all)).Items))
	return state
}
