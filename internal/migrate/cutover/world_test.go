package cutover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/kubernetes/scheme"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/utils/ptr"

	"minato/internal/inspect/verify"
	"minato/internal/migrate/preflight"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
	"minato/test/kit/preflighttest"
)

// world is a cluster for a synctest bubble: a fake API, with controllers and kubelets that take a step each second.
// After each step it checks that every node has a proxy and that DNS has a server.
type world struct {
	t          *testing.T
	components []preflight.Component // that runs move
	api        *fake.Clientset       // of the test and the controllers

	mu       sync.Mutex
	rules    map[string]bool         // by "NODE PROGRAM"
	created  map[string]int          // pods, by their owner
	broken   string                  // a program that forwards or answers wrongly
	stuck    string                  // a program whose new pods never become ready
	noImage  bool                    // new pods cannot pull minato's image
	silent   bool                    // kube-proxy runs, but writes no rules
	outage   bool                    // the test has broken the cluster itself
	busy     int                     // steps that are still needed after the last change
	due      time.Time               // of a step that is needed without a change; zero for none
	verified []string                // for each round of probes, who served
	more     func(pods []corev1.Pod) // further controllers and checks, at the end of each step
	ask      HTTPProber
	agents   AgentClient
	custom   *dynamicfake.FakeDynamicClient // runs see it only if there are agents
	log      progress
}

const kubeProxy, agent = "kube-proxy", preflight.AgentName

var background, all = context.Background(), metav1.ListOptions{}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// newWorld starts the cluster of testdata/cluster.yaml, with replacements in its text.
func newWorld(t *testing.T, replace ...string) *world {
	text := strings.NewReplacer(replace...).Replace(string(must(os.ReadFile("testdata/cluster.yaml"))))
	api, custom := preflighttest.NewFakeClients(t, text)
	w := &world{t: t, api: api, custom: custom, rules: map[string]bool{}, created: map[string]int{}, outage: true,
		busy: 2}
	w.components = []preflight.Component{preflight.Proxy, preflight.DNS}
	for range 4 {
		w.step()
	}
	w.outage = false
	ctx, stop := context.WithCancel(background)
	t.Cleanup(stop)
	go func() {
		for wake.Sleep(ctx, time.Second) == nil {
			w.step()
		}
	}()
	return w
}

func (w *world) set(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
	w.busy = 1
}

// client returns the client of one run. before sees each write, and can refuse it and all later requests.
func (w *world) client(before func() error) kubernetes.Interface {
	var dead error
	c := fake.NewSimpleClientset()
	react := func(a clienttesting.Action) (bool, runtime.Object, error) {
		if a.Matches("get", "version") {
			return true, nil, nil
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		renewal := a.Matches("update", "leases")
		if dead == nil && a.GetVerb() != "get" && a.GetVerb() != "list" && !renewal {
			dead, w.busy = before(), 1
		}
		if dead != nil {
			return true, nil, dead
		}
		if group := a.GetResource().Group; !scheme.Scheme.IsGroupRegistered(group) {
			return clienttesting.ObjectReaction(w.custom.Tracker())(a)
		}
		_, o, err := clienttesting.ObjectReaction(w.api.Tracker())(a)
		if d, ok := o.(*appsv1.Deployment); ok && a.GetVerb() == "patch" {
			d.Generation++
			w.checkQuietExit(d)
			must(w.api.AppsV1().Deployments(d.Namespace).Update(background, d, metav1.UpdateOptions{}))
		}
		if s, ok := o.(*discoveryv1.EndpointSlice); ok && a.GetVerb() == "create" {
			w.created["EndpointSlice "+s.Name]++
		}
		if pods, ok := o.(*corev1.PodList); ok {
			node, _ := a.(clienttesting.ListAction).GetListRestrictions().Fields.RequiresExactMatch("spec.nodeName")
			pods.Items = slices.DeleteFunc(pods.Items, func(p corev1.Pod) bool { return node != "" && p.Spec.NodeName != node })
		}
		return true, o, err
	}
	if c.PrependReactor("*", "*", react); w.agents == nil {
		return c
	}
	_, custom := preflighttest.NewFakeClients(w.t, "")
	custom.PrependReactor("*", "*", react)
	return kube.WithDynamicClient(c, custom)
}

// checkQuietExit checks that minato's DNS pods leave the Service before their successors start.
func (w *world) checkQuietExit(d *appsv1.Deployment) {
	if d.Name == preflight.DNSWorkloadName && !hasDNSLabel(d.Spec.Template.Labels) && preflight.Replicas(d) > 0 &&
		slices.ContainsFunc(w.pods(), func(p corev1.Pod) bool { return owner(p) == d.Name && hasDNSLabel(p.Labels) }) {
		w.t.Error("pods of minato-dns start while others leave the Service")
	}
}

func (w *world) config(d Direction) Config {
	return Config{
		Client: w.client(func() error { return nil }), Direction: d, Timeout: time.Minute, Progress: &w.log,
		Components: w.components, ProbeHTTP: w.ask, AgentClient: w.agents,
		StartProbes: func(context.Context, string, []string) (Prober, error) { return w, nil },
	}
}

func (w *world) run(d Direction) {
	w.t.Helper()
	if err := Run(background, w.config(d)); err != nil {
		w.t.Fatalf("%v\n%s", err, &w.log)
	}
}

// killedAt makes a run that dies before one of its writes, and reports whether it had so many.
func (w *world) killedAt(d Direction, write int) bool {
	ctx, kill := context.WithCancel(background)
	defer kill()
	cfg := w.config(d)
	cfg.Client = w.client(func() error {
		if write--; write >= 0 {
			return nil
		}
		kill()
		return apierrors.NewUnauthorized("killed")
	})
	_ = Run(ctx, cfg)
	return write < 0
}

func (w *world) pods() []corev1.Pod { return must(w.api.CoreV1().Pods("").List(background, all)).Items }

func (w *world) step() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.due.IsZero() && !time.Now().Before(w.due) {
		w.busy, w.due = max(w.busy, 1), time.Time{}
	}
	if w.busy == 0 { // saves most of the time of the tests
		return
	}
	w.busy--
	w.api.ClearActions()
	pods := w.pods()
	for i := range pods {
		w.runPod(&pods[i], pods)
	}
	nodes := must(w.api.CoreV1().Nodes().List(background, all)).Items
	nodes = slices.DeleteFunc(nodes, func(n corev1.Node) bool { return !preflight.IsNodeReady(&n) })
	for _, d := range must(w.api.AppsV1().DaemonSets("").List(background, all)).Items {
		template := hash(&d.Spec.Template)
		for _, n := range nodes {
			w.syncDaemon(&d, template, &n, pods)
		}
	}
	for _, d := range must(w.api.AppsV1().Deployments("").List(background, all)).Items {
		w.syncDeployment(&d, pods)
	}
	pods = w.pods()
	servers := w.syncEndpoints(pods)
	for _, n := range nodes {
		if len(w.proxies(n.Name, pods)) == 0 && !w.outage {
			w.t.Errorf("%s has no proxy", n.Name)
		}
	}
	if len(servers) == 0 && !w.outage {
		w.t.Error("nobody answers queries")
	}
	if w.more != nil {
		w.more(pods)
	}
}

func owner(p corev1.Pod) string { return p.Annotations["owner"] }

// proxying reports whether a pod writes rules.
func proxying(p corev1.Pod) bool {
	return (owner(p) == kubeProxy || owner(p) == agent && len(p.Spec.Containers[0].Command) == 0) && isPodReady(p)
}

// proxies returns the programs that run on a node and have rules there.
func (w *world) proxies(node string, pods []corev1.Pod) (names []string) {
	for _, p := range pods {
		if p.Spec.NodeName == node && proxying(p) && w.rules[node+" "+owner(p)] {
			names = append(names, owner(p))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// runPod is the kubelet, and the programs in the pods.
func (w *world) runPod(p *corev1.Pod, pods []corev1.Pod) {
	node := p.Spec.NodeName
	switch {
	case len(p.Spec.SchedulingGates) > 0:
		return
	case p.Status.Phase == "" && p.Spec.Containers[0].Image == "minato-agent:1" && w.noImage:
		p.Status.Phase = corev1.PodPending
		p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "main", State: corev1.ContainerState{
			Waiting: &corev1.ContainerStateWaiting{Reason: "ErrImagePull", Message: "connection refused"},
		}}}
	case p.Status.Phase == "" && p.Labels[preflight.NameLabel] == fieldManager:
		p.Status.Phase = corev1.PodSucceeded
		switch flag := p.Spec.Containers[0].Command[1]; flag {
		case "--await-kube-proxy":
			if !w.rules[node+" "+kubeProxy] {
				p.Status.Phase, p.Status.Message = corev1.PodFailed, "kube-proxy has no rules"
			}
		default:
			program := map[string]string{"--cleanup": agent, "--cleanup-kube-proxy": kubeProxy}[flag]
			if slices.Contains(w.proxies(node, pods), program) {
				w.t.Errorf("%s runs on %s while %s does", flag, node, program)
			}
			delete(w.rules, node+" "+program)
		}
	case p.Status.Phase == "" && owner(*p) != w.stuck:
		p.Status.Phase = corev1.PodRunning
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
		if proxying(*p) && (owner(*p) != kubeProxy || !w.silent) {
			w.rules[node+" "+owner(*p)] = true
		}
	default:
		return
	}
	w.busy = 1
	must(w.api.CoreV1().Pods(p.Namespace).Update(background, p, metav1.UpdateOptions{}))
}

func hash(t *corev1.PodTemplateSpec) string { return string(must(json.Marshal(t))) }

func (w *world) create(of metav1.Object, t *corev1.PodTemplateSpec, node string) {
	w.created[of.GetName()]++
	w.busy = 1
	p := &corev1.Pod{Spec: t.Spec, ObjectMeta: metav1.ObjectMeta{
		Name: fmt.Sprint(of.GetName(), "-", w.created[of.GetName()]), Labels: t.Labels,
		Annotations: map[string]string{"owner": of.GetName(), "template": hash(t)}, CreationTimestamp: metav1.Now(),
	}}
	p.Spec.NodeName, p.Status.PodIP = node, "10.0.0.1"
	if of.GetName() == preflight.DNSWorkloadName {
		p.Status.PodIP = "10.0.0.2"
	}
	must(w.api.CoreV1().Pods(of.GetNamespace()).Create(background, p, metav1.CreateOptions{}))
}

func (w *world) delete(pods []corev1.Pod) {
	for _, p := range pods {
		w.busy = 1
		_ = w.api.CoreV1().Pods(p.Namespace).Delete(background, p.Name, metav1.DeleteOptions{})
	}
}

// split returns the pods of an owner that have its template, and its other ones.
func split(pods []corev1.Pod, name, node, template string) (fresh, old []corev1.Pod) {
	current := revision(template)
	for _, p := range pods {
		switch {
		case owner(p) != name || p.Spec.NodeName != node:
		case p.Annotations["template"] == template, p.Labels[revisionLabel] == current:
			fresh = append(fresh, p)
		default:
			old = append(old, p)
		}
	}
	return fresh, old
}

func fits(pod *corev1.PodSpec, n *corev1.Node) bool {
	if pod.NodeName != "" || !labels.SelectorFromSet(pod.NodeSelector).Matches(labels.Set(n.Labels)) {
		return false
	}
	return pod.Affinity == nil || slices.ContainsFunc(
		pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms,
		func(t corev1.NodeSelectorTerm) bool {
			return !slices.ContainsFunc(t.MatchExpressions, func(r corev1.NodeSelectorRequirement) bool {
				return slices.Contains(r.Values, n.Labels[r.Key]) == (r.Operator == corev1.NodeSelectorOpNotIn)
			})
		})
}

func (w *world) syncDaemon(d *appsv1.DaemonSet, template string, n *corev1.Node, pods []corev1.Pod) {
	fresh, old := split(pods, d.Name, n.Name, template)
	switch strategy := d.Spec.UpdateStrategy; {
	case !fits(&d.Spec.Template.Spec, n):
		w.delete(append(fresh, old...))
	case len(old) > 0 && strategy.Type == appsv1.OnDeleteDaemonSetStrategyType:
	// without surge at once
	case len(old) > 0 && (strategy.RollingUpdate == nil || slices.ContainsFunc(fresh, isPodReady)):
		w.delete(old)
	case len(fresh) == 0:
		w.create(d, &d.Spec.Template, n.Name)
	}
}

func (w *world) syncDeployment(d *appsv1.Deployment, pods []corev1.Pod) {
	replicas, status := preflight.Replicas(d), d.Status
	if d.Name == "coredns" && slices.ContainsFunc(pods, func(p corev1.Pod) bool {
		return owner(p) == "autoscaler" && strings.HasPrefix(p.Spec.Containers[0].Command[2], "--target")
	}) {
		d.Spec.Replicas = ptr.To[int32](3)
	}
	fresh, old := split(pods, d.Name, "n1", hash(&d.Spec.Template))
	n := preflight.Replicas(d)
	ready := int32(len(slices.DeleteFunc(slices.Clone(fresh), func(p corev1.Pod) bool { return !isPodReady(p) })))
	switch {
	case len(fresh) < int(n):
		w.create(d, &d.Spec.Template, "n1")
	case len(fresh) > int(n):
		w.delete(fresh[n:])
	case ready == n:
		w.delete(old)
	}
	d.Status = appsv1.DeploymentStatus{
		Replicas: int32(len(fresh) + len(old)), UpdatedReplicas: int32(len(fresh)), AvailableReplicas: ready,
		ObservedGeneration: d.Generation,
	}
	if n != replicas || !reflect.DeepEqual(d.Status, status) {
		must(w.api.AppsV1().Deployments(d.Namespace).Update(background, d, metav1.UpdateOptions{}))
	}
}

// dnsServers returns the pods that get queries.
func (w *world) dnsServers(pods []corev1.Pod) []corev1.Pod {
	s := must(w.api.CoreV1().Services(preflight.SystemNamespace).Get(background, "kube-dns", metav1.GetOptions{}))
	return slices.DeleteFunc(slices.Clone(pods), func(p corev1.Pod) bool {
		return !isPodReady(p) || !labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(p.Labels)) ||
			(owner(p) == agent) != (s.Spec.Ports[0].TargetPort.IntVal == 10053)
	})
}

// syncEndpoints also checks that no pod that still runs vanishes from the Service: its answers would be lost.
func (w *world) syncEndpoints(pods []corev1.Pod) []corev1.Pod {
	api, servers := w.api.DiscoveryV1().EndpointSlices(preflight.SystemNamespace), w.dnsServers(pods)
	slice := &discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{
		Name: "kube-dns-1", Labels: map[string]string{discoveryv1.LabelServiceName: "kube-dns"},
	}}
	kept := map[string]bool{}
	for _, p := range servers {
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{TargetRef: &corev1.ObjectReference{Name: p.Name}})
		kept[p.Name] = true
	}
	var before []discoveryv1.Endpoint
	for _, s := range must(api.List(background, all)).Items {
		for _, e := range s.Endpoints {
			if isOwnSlice(s) {
				kept[e.TargetRef.Name] = true
			} else {
				before = append(before, e)
			}
		}
	}
	for _, e := range before {
		name := e.TargetRef.Name
		if !kept[name] && slices.ContainsFunc(pods, func(p corev1.Pod) bool { return p.Name == name }) {
			w.t.Errorf("pod %s vanishes from the Service", name)
		}
	}
	_ = api.Delete(background, slice.Name, metav1.DeleteOptions{})
	must(api.Create(background, slice, metav1.CreateOptions{}))
	// The Service of NodeLocal DNSCache, if there is one, has the same endpoints.
	slice.Name, slice.Labels[discoveryv1.LabelServiceName] = "upstream-1", "kube-dns-upstream"
	_ = api.Delete(background, slice.Name, metav1.DeleteOptions{})
	must(api.Create(background, slice, metav1.CreateOptions{}))
	return servers
}

// serving says who does the work. The caller holds mu.
func (w *world) serving() string {
	pods, dns := w.pods(), map[string]bool{}
	for _, p := range w.dnsServers(pods) {
		dns[owner(p)] = true
	}
	var parts []string
	for _, node := range []string{"n1", "n2", "n3"} {
		parts = append(parts, strings.Join(w.proxies(node, pods), "+"))
	}
	return strings.Join(append(parts, strings.Join(slices.Sorted(maps.Keys(dns)), "+")), " ")
}

func result(to string, ok bool) verify.Result {
	if ok {
		return verify.Result{To: to, Verdict: verify.Passed, Outcome: verify.Answered}
	}
	return verify.Result{To: to, Verdict: verify.Failed, Outcome: verify.TimedOut}
}

// Probe fails where the broken program is alone.
func (w *world) Probe(context.Context) (r verify.Report, _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.outage {
		return r, errors.New("the pods do not start")
	}
	now := w.serving()
	w.verified = append(w.verified, now)
	for i, name := range strings.Split(now, " ") {
		r.Results = append(r.Results, result([]string{"n1", "n2", "n3", "DNS"}[i], name != w.broken))
	}
	return r, nil
}

func (w *world) ProbeDNS(_ context.Context, addr netip.Addr) (verify.Report, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	program := map[string]string{"10.0.0.1": "coredns", "10.0.0.2": preflight.DNSWorkloadName}[addr.String()]
	return verify.Report{Results: []verify.Result{result("DNS", program != w.broken)}}, nil
}

func (w *world) Close(context.Context) error { return nil }

// state returns all that a move can change, by object.
func (w *world) state() map[string]string {
	time.Sleep(10 * time.Second) // for the controllers
	w.mu.Lock()
	defer w.mu.Unlock()
	state := map[string]string{"serving": w.serving(), "rules": fmt.Sprint(slices.Sorted(maps.Keys(w.rules)))}
	add := func(kind string, o metav1.Object, content any) {
		state[kind+" "+o.GetName()] = fmt.Sprint(o.GetLabels(), o.GetAnnotations(), string(must(json.Marshal(content))))
	}
	for _, o := range must(w.api.AppsV1().DaemonSets("").List(background, all)).Items {
		add("DaemonSet", &o, o.Spec)
	}
	for _, o := range must(w.api.AppsV1().Deployments("").List(background, all)).Items {
		add("Deployment", &o, o.Spec)
	}
	for _, o := range must(w.api.CoreV1().Services("").List(background, all)).Items {
		add("Service", &o, o.Spec)
	}
	for _, o := range must(w.api.CoreV1().ConfigMaps("").List(background, all)).Items {
		add("ConfigMap", &o, o.Data)
	}
	for _, o := range must(w.api.CoreV1().Nodes().List(background, all)).Items {
		add("Node", &o, nil)
	}
	for _, o := range must(w.api.CoordinationV1().Leases("").List(background, all)).Items {
		add("Lease", &o, nil)
	}
	for _, o := range must(w.api.DiscoveryV1().EndpointSlices("").List(background, all)).Items {
		add("EndpointSlice", &o, nil)
	}
	for _, o := range must(w.api.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings().List(background,
		all)).Items {
		add("Binding", &o, o.Spec)
	}
	for _, o := range w.pods() {
		delete(o.Labels, revisionLabel)
		state["pods "+fmt.Sprint(o.Labels)] += "*"
	}
	return state
}
