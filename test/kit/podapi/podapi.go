// Package podapi adds pods of minato to the API of a test: it lists them, and serves pods/exec with the kubelet's own
// streaming code. What runs in a pod is a function of the test.
package podapi

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/util/exec"
	"k8s.io/cri-streaming/pkg/streaming/remotecommand"

	"minato/test/kit/fakeapi"
)

// Process runs a command in a pod, and returns its exit code.
type Process func(command []string, in io.Reader, out, errs io.Writer) int

// API is the server. Its methods may be called from any goroutine.
type API struct {
	Kubeconfig string // a file

	next http.Handler

	mu        sync.Mutex
	pods      []*corev1.Pod
	processes map[string]Process // by namespace/name
	denied    []string
	added     int
	execs     int
}

// New serves the API at the loopback until the test ends. next answers all other requests.
func New(t testing.TB, next http.Handler) *API {
	a := &API{next: next, processes: map[string]Process{}}
	server := httptest.NewServer(a)
	t.Cleanup(server.Close)
	a.Kubeconfig = fakeapi.WriteKubeconfig(t, server.URL)
	return a
}

// Pod returns a ready pod of a workload, such as "agent", with the labels of the chart.
func Pod(workload, namespace, name, node string) *corev1.Pod {
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name,
			Labels: map[string]string{"app.kubernetes.io/name": "minato-" + workload}},
		Spec: corev1.PodSpec{NodeName: node, HostNetwork: workload == "agent",
			Containers: []corev1.Container{{Name: workload, Image: "registry.example.com:5000/minato-agent:v1"}}},
		Status: corev1.PodStatus{Phase: corev1.PodRunning,
			Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}},
			ContainerStatuses: []corev1.ContainerStatus{{Name: workload,
				State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}}}
	if workload == "ingress" {
		p.Labels["minato.io/class"] = "minato"
	}
	return p
}

// Add adds a pod, which is newer than all others. The caller gives it away.
func (a *API) Add(p *corev1.Pod, run Process) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.added++
	p.CreationTimestamp = metav1.Unix(int64(a.added), 0)
	a.pods, a.processes[p.Namespace+"/"+p.Name] = append(a.pods, p), run
}

// Remove removes a pod from the list.
func (a *API) Remove(p *corev1.Pod) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pods = slices.DeleteFunc(slices.Clone(a.pods), func(other *corev1.Pod) bool { return other == p })
}

// Deny replaces the rights that the user lacks: "pods" or "pods/exec", then a space and a namespace, or "" for all.
func (a *API) Deny(rights ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.denied = rights
}

// Execs counts the requests for pods/exec.
func (a *API) Execs() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.execs
}

var podPath = regexp.MustCompile(`^/api/v1(?:/namespaces/([^/]+))?/pods(?:/([^/]+)/exec)?$`)

func (a *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m := podPath.FindStringSubmatch(r.URL.Path)
	if m == nil {
		a.next.ServeHTTP(w, r)
		return
	}
	namespace, name, verb, resource := m[1], m[2], "list", "pods"
	a.mu.Lock()
	if name != "" {
		verb, resource = map[string]string{http.MethodGet: "get", http.MethodPost: "create"}[r.Method], "pods/exec"
		a.execs++
	}
	pods, run, denied := a.pods, a.processes[namespace+"/"+name], slices.Contains(a.denied, resource+" "+namespace)
	a.mu.Unlock()
	switch {
	case denied || verb == "get": // so the client needs only the verb create
		status := apierrors.NewForbidden(schema.GroupResource{Resource: "pods"}, name,
			fmt.Errorf("the user cannot %s resource %q", verb, resource)).Status()
		status.Kind, status.APIVersion = "Status", "v1"
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusForbidden)
		_ = json.NewEncoder(w).Encode(status)
	case name == "":
		list(w, r, namespace, pods)
	default:
		q := r.URL.Query()
		remotecommand.ServeExec(w, r, run, name, "", q.Get("container"), q["command"],
			&remotecommand.Options{Stdin: true, Stdout: true, Stderr: true}, time.Hour, time.Hour,
			remotecommand.SupportedStreamingProtocols)
	}
}

func list(w http.ResponseWriter, r *http.Request, namespace string, pods []*corev1.Pod) {
	selector, err := labels.Parse(r.URL.Query().Get("labelSelector"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	all := corev1.PodList{TypeMeta: metav1.TypeMeta{Kind: "PodList", APIVersion: "v1"}}
	for _, p := range pods {
		if (namespace == "" || p.Namespace == namespace) && selector.Matches(labels.Set(p.Labels)) {
			all.Items = append(all.Items, *p)
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(all)
}

// ExecInContainer makes a Process a remotecommand.Executor.
func (p Process) ExecInContainer(_ context.Context, _, _, _ string, command []string, in io.Reader, out,
	errs io.WriteCloser, _ bool, _ <-chan remotecommand.TerminalSize, _ time.Duration) error {
	if code := p(command, in, out, errs); code != 0 {
		return exec.CodeExitError{Err: fmt.Errorf("exit code %d", code), Code: code}
	}
	return nil
}
